//go:build linux

package nft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// eventDelay is how long Watch collects transactions before it reports them. Further ones do not
// extend it, so a program that keeps changing its rules cannot prevent repairs.
const eventDelay = 50 * time.Millisecond

// Watch calls changed after nftables transactions of others, until ctx ends. It also calls it once
// at the start, for earlier transactions. All calls are made on the caller's goroutine.
//
// The kernel sends a message for every part of every transaction. A socket filter only passes the
// last one, which has the sender.
func (t *Table) Watch(ctx context.Context, changed func()) error {
	fd, err := listen(t.ns)
	if err != nil {
		return fmt.Errorf("watch rules: %w", err)
	}

	// the socket is non-blocking, so reads wait in the poller of the Go runtime
	f := os.NewFile(uintptr(fd), "nftables")
	defer f.Close()
	defer context.AfterFunc(ctx, func() { f.Close() })()

	due := time.Now().Add(eventDelay) // zero if there is nothing to report
	for buf := make([]byte, 8192); ; {
		f.SetReadDeadline(due)

		n, err := f.Read(buf)
		hasLostEvents := errors.Is(err, unix.ENOBUFS)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, os.ErrDeadlineExceeded):
			due = time.Time{}
			changed()
		case err != nil && !hasLostEvents:
			return fmt.Errorf("watch rules: %w", err)
		case !due.IsZero():
		case hasLostEvents, n >= unix.NLMSG_HDRLEN && t.isForeign(binary.NativeEndian.Uint32(buf[12:])):
			due = time.Now().Add(eventDelay)
		}
	}
}

// listen opens a socket that receives the end of every transaction in ns.
func listen(ns netns.NsHandle) (fd int, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, because the thread stays in the other namespace

		if err = netns.Set(ns); err == nil {
			fd, err = unix.Socket(
				unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER,
			)
		}
	}()
	<-done

	if err != nil {
		return -1, err
	}

	// Filters load nlmsg_type, the two bytes at offset 4, as big-endian.
	last := uint32(unix.NFNL_SUBSYS_NFTABLES)<<8 | unix.NFT_MSG_NEWGEN
	var swapped [2]byte
	binary.NativeEndian.PutUint16(swapped[:], uint16(last))
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: 4},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, Jf: 1, K: uint32(binary.BigEndian.Uint16(swapped[:]))},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0xffff},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
	}

	err = errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{
			Len:    uint16(len(program)),
			Filter: &program[0],
		}),
		unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (unix.NFNLGRP_NFTABLES - 1)}),
	)
	if err != nil {
		unix.Close(fd)
		return -1, err
	}

	return fd, nil
}
