package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// tunnels runs the tests of the network between nodes with Debian's kernel. It has WireGuard,
// which the machines of other tests may lack.
func (s *suite) tunnels() error {
	path := filepath.Join(s.m.dir, "network.test")
	build := exec.CommandContext(s.ctx, "go", "test", "-c", "-o", path, "./nodeagent/network")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the tests: %w: %s", err, out)
	}
	program, err := os.Open(path)
	if err != nil {
		return err
	}
	defer program.Close()
	upload := s.m.ssh(s.ctx, "cat >network.test && chmod +x network.test")
	upload.Stdin = program
	if err := upload.Run(); err != nil {
		return fmt.Errorf("copy the tests: %w", err)
	}
	for _, test := range []string{"TestSwitchDropsForeignAddresses", "TestEncryption", "TestDualStack", "TestSourceAddressesCannotBeForged"} {
		s.checkNow(test, s.prints("./network.test -test.v -test.run '^"+test+"$'", "--- PASS")())
	}
	s.checkNow("the kernel's WireGuard was used", s.succeeds("test -d /sys/module/wireguard")())
	return nil
}
