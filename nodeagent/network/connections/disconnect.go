//go:build linux

package connections

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"unsafe"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// disconnectSockets aborts sockets by their inodes, for kernels that cannot destroy them. It borrows their
// descriptors from the processes that have them open.
func disconnectSockets(inodes map[uint64]bool) error {
	if len(inodes) == 0 {
		return nil
	}

	processes, err := procfs.AllProcs()

	for _, process := range processes {
		descriptors, _ := process.FileDescriptors() // the process may have ended

		for _, fd := range descriptors {
			target, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", process.PID, fd))

			var inode uint64
			if _, err := fmt.Sscanf(target, "socket:[%d]", &inode); err != nil || !inodes[inode] {
				continue
			}

			failure := disconnectSocket(process.PID, int(fd), inode)
			if isGone := errors.Is(failure, unix.ESRCH) || errors.Is(failure, unix.EBADF); !isGone {
				err = cmp.Or(err, failure)
			}
		}
	}

	if err != nil {
		return fmt.Errorf("disconnect a socket without CONFIG_INET_DIAG_DESTROY: %w", err)
	}

	return nil
}

func disconnectSocket(pid, fd int, inode uint64) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(process)

	borrowed, err := unix.PidfdGetfd(process, fd, 0)
	if err != nil {
		return err
	}
	defer unix.Close(borrowed)

	var stat unix.Stat_t
	if err := unix.Fstat(borrowed, &stat); err != nil || stat.Ino != inode { // the number may have been reused
		return err
	}

	// See connect(2). The program gets ECONNRESET.
	to := unix.RawSockaddr{Family: unix.AF_UNSPEC}

	_, _, errno := unix.Syscall(unix.SYS_CONNECT, uintptr(borrowed), uintptr(unsafe.Pointer(&to)), unsafe.Sizeof(to))
	if errno != 0 { // some kernels refuse while a thread waits on the socket
		return unix.Shutdown(borrowed, unix.SHUT_RDWR)
	}

	return nil
}
