//go:build linux

package sandbox

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// deniedCalls reach beyond the sandbox, or into large parts of the kernel, even without capabilities.
// clone3 is among them because a filter cannot read its flags. They fail with ENOSYS, as on an old kernel, so programs
// fall back to other calls such as clone.
var deniedCalls = []uint32{
	unix.SYS_ADD_KEY, unix.SYS_BPF, unix.SYS_CLONE3, unix.SYS_IO_URING_SETUP, unix.SYS_KEYCTL,
	unix.SYS_OPEN_BY_HANDLE_AT, unix.SYS_PERF_EVENT_OPEN, unix.SYS_PTRACE, unix.SYS_REQUEST_KEY, unix.SYS_SETNS,
	unix.SYS_SYSLOG, unix.SYS_UNSHARE, unix.SYS_USERFAULTFD,
}

var auditArchitectures = map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}

// Offsets in struct seccomp_data. Those of arguments are their lower halves.
const (
	offsetCall           = 0
	offsetArchitecture   = 4
	offsetFirstArgument  = 16
	offsetSecondArgument = 24
)

// firstX32Call is where the numbers of a second set of system calls begin on amd64.
const firstX32Call = 0x40000000

// filterSystemCalls limits the system calls of this thread, and of the programs that it starts.
func filterSystemCalls() error {
	architecture, isKnown := auditArchitectures[runtime.GOARCH]
	if !isKnown {
		return fmt.Errorf("the architecture %s is not supported", runtime.GOARCH)
	}

	// Other architectures, and x32, have other numbers for the same calls, which would pass the list.
	filter := []unix.SockFilter{
		load(offsetArchitecture),
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: architecture, Jt: 1},
		fail(unix.ENOSYS),
		load(offsetCall),
		skipUnless(unix.BPF_JGE, firstX32Call, 1),
		fail(unix.ENOSYS),
	}

	for _, call := range deniedCalls {
		filter = append(filter, skipUnless(unix.BPF_JEQ, call, 1), fail(unix.ENOSYS))
	}

	// In a new user namespace, the program would have all capabilities again.
	filter = append(filter,
		failIf(unix.SYS_CLONE, offsetFirstArgument, unix.BPF_JSET, unix.CLONE_NEWUSER, unix.EPERM)...)

	// restic sends SIGHUP to find out whether the owner of a lock with its host name still runs. Each program here has
	// the PID 1, so it would take itself for its killed predecessor.
	for _, call := range []uint32{unix.SYS_KILL, unix.SYS_PIDFD_SEND_SIGNAL} {
		filter = append(filter, failIf(call, offsetSecondArgument, unix.BPF_JEQ, uint32(unix.SIGHUP), unix.ESRCH)...)
	}

	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(program)))
	if errno != 0 {
		return fmt.Errorf("filter system calls: %w", errno)
	}

	return nil
}

// failIf returns the instructions that fail a system call if the comparison of an argument with a value is true.
func failIf(call, argument uint32, comparison uint16, value uint32, errno unix.Errno) []unix.SockFilter {
	return []unix.SockFilter{
		load(offsetCall),
		skipUnless(unix.BPF_JEQ, call, 3),
		load(argument),
		skipUnless(comparison, value, 1),
		fail(errno),
	}
}

func load(offset uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_ABS, K: offset}
}

func skipUnless(comparison uint16, value uint32, instructions uint8) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_JMP | comparison, K: value, Jf: instructions}
}

func fail(errno unix.Errno) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(errno)}
}
