package main

import (
	"fmt"
	"runtime"
)

// architecture describes how a machine with a CPU architecture is emulated.
type architecture struct {
	cpu     string // as uname prints it
	board   string
	model   string // of the CPU; newer instructions, such as pointer authentication, are slow to emulate
	console string
}

// architectures has the names that Go and Debian use.
var architectures = map[string]architecture{
	"amd64": {cpu: "x86_64", board: "pc", model: "qemu64", console: "ttyS0"},
	"arm64": {cpu: "aarch64", board: "virt", model: "neoverse-n1", console: "ttyAMA0"},
}

// qemu returns the name of the emulator.
func (a architecture) qemu() string { return "qemu-system-" + a.cpu }

// isNative reports whether the machine can run the programs of the host.
func (m *machine) isNative() bool { return m.arch == runtime.GOARCH }

// ifNative returns a step that is skipped on a machine that cannot run the programs of the host, such as Terraform.
func ifNative(do func(*suite) error) func(*suite) error {
	return func(s *suite) error {
		if s.machine.isNative() {
			return do(s)
		}

		fmt.Printf("skip  it needs programs of the host, which is %s\n", runtime.GOARCH)

		return nil
	}
}
