//go:build linux

package containerd

import (
	"errors"
	"math"
	"syscall"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestStartErrorSaysWhatAUserCanRead(t *testing.T) {
	const runc = "failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: "
	for text, want := range map[string]string{
		runc + `error during container init: exec: "/nope": stat /nope: no such file or directory: unknown`: `cannot start: exec: "/nope": stat /nope: no such file or directory`,
		runc + `exec: "nope": executable file not found in $PATH: unknown`:                                  `cannot start: exec: "nope": executable file not found in $PATH`,
		runc + "container init was OOM-killed (memory limit too low?): unknown":                             "memory: the container cannot start within its limit",
		runc +
			`error during container init: error mounting "/x/f" to rootfs at "/a/b": open o_path procfd: open /run/rootfs/a/b: not a directory: unknown`: "/a/b: a file or directory with this path is in the way, or a directory above it is a file",
		runc +
			`error during container init: error mounting "/x/f" to rootfs at "/ro/new": open /run/rootfs/ro/new: read-only file system: unknown`: "/ro/new: does not exist in the read-only mount above it, and cannot be created there",
		"failed to create shim task: ttrpc: closed": "failed to create shim task: ttrpc: closed",
	} {
		got := startError(errors.New(text))
		if got.Error() != want || errors.Is(got, runtime.ErrCannotStart) != (want != text) {
			t.Errorf("got %v", got)
		}
	}
}

// TestUlimitError checks that a ulimit is named only if it can be the cause.
func TestUlimitError(t *testing.T) {
	limits := func(nofile, data uint64) []specs.POSIXRlimit {
		return []specs.POSIXRlimit{
			{Type: "RLIMIT_NOFILE", Soft: nofile, Hard: nofile},
			{Type: "RLIMIT_DATA", Soft: data, Hard: data},
		}
	}
	const files, memory = "runc: error closing exec fds: open /proc/self/fd: too many open files: unknown", "runc: unable to init seccomp: cannot allocate memory"
	for _, c := range []struct {
		text   string
		limits []specs.POSIXRlimit
		want   string
	}{
		{files, limits(0, math.MaxUint64), "ulimits.nofile"},
		{files, limits(65536, 0), ""},
		{memory, limits(0, 0), "ulimits.data"},
		{memory, limits(0, math.MaxUint64), ""},
		{memory, nil, ""},
	} {
		setting, _ := errors.AsType[*runtime.SettingError](startError(ulimitError(errors.New(c.text), c.limits)))
		if got := api.Deref(setting).Field; got != c.want {
			t.Errorf("%s with %+v names %q, want %q", c.text, c.limits, got, c.want)
		}
	}
}

func TestSignalNumber(t *testing.T) {
	for name, want := range map[string]syscall.Signal{
		"SIGTERM": syscall.SIGTERM, "TERM": syscall.SIGTERM, "sigquit": syscall.SIGQUIT, "9": syscall.SIGKILL,
		"SIGRTMIN+3": 37, "SIGRTMIN": 34,
	} {
		if got, err := signalNumber(name); err != nil || got != want {
			t.Errorf("%s: %v %v", name, got, err)
		}
	}

	for _, name := range []string{"", "SIGNONE", "0", "SIGRTMIN+99", "-1"} {
		if got, err := signalNumber(name); err == nil {
			t.Errorf("%q is %v", name, got)
		}
	}
}
