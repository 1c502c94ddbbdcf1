//go:build linux

// Package disktest models the disk of a node: its sector size, its latency, and a write cache that a power cut loses.
//
// The disk is a loop device on a file that a second process serves by FUSE. It needs root, and a TestMain that calls
// Main and then testkit.Isolate.
package disktest

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Config describes a disk.
type Config struct {
	Size       int64         // bytes, in memory; default 512 MiB
	SectorSize int           // bytes; default 512
	Latency    time.Duration // of each read and write. Any number run at once, and a flush takes no time
}

// Disk is a disk with ext4.
type Disk struct {
	Dir    string // where it is mounted
	Device string // such as /dev/loop3; it may change with the power

	t       testing.TB
	config  Config
	durable *os.File // what was flushed
	point   string   // where the server is mounted
	server  *exec.Cmd
}

func hasFUSE() error {
	if _, err := os.Stat("/dev/fuse"); err != nil {
		return errors.New("needs a kernel with FUSE")
	}

	return nil
}

// New returns a mounted, empty disk, which exists until the test ends.
func New(t testing.TB, config Config) *Disk {
	t.Helper()
	testkit.Require(t, testkit.Root, hasFUSE)

	d := &Disk{Dir: t.TempDir(), t: t, config: config, point: t.TempDir()}

	fd, err := unix.MemfdCreate("disk", unix.MFD_CLOEXEC)
	d.must(err)

	d.durable = os.NewFile(uintptr(fd), "disk")
	t.Cleanup(func() { d.durable.Close() })
	d.must(d.durable.Truncate(cmp.Or(config.Size, 512<<20)))

	// No blocks are reserved for root, and 4 KiB blocks suit both usual sector sizes. The new file reads as zeros, so
	// neither mkfs nor the kernel needs to clear it.
	d.run("mkfs.ext4", "-q", "-m", "0", "-b", "4096", "-E", "nodiscard,assume_storage_prezeroed=1",
		fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), fd))

	t.Cleanup(func() {
		d.unmount()
		d.CutPower()
	})
	d.PowerOn()

	return d
}

// CutPower loses all writes since the last flush, and fails all further requests.
func (d *Disk) CutPower() {
	if d.server == nil {
		return
	}

	d.must(d.server.Process.Kill())
	_ = d.server.Wait() // it reports the signal
	d.server = nil
}

// PowerOn mounts the disk again after CutPower, without the previous page cache.
func (d *Disk) PowerOn() {
	d.t.Helper()
	d.unmount()

	server, err := testkit.SelfCommand(serverVariable, d.config.Latency.String())
	d.must(err)

	server.Args = append(server.Args, d.point)
	server.ExtraFiles = []*os.File{d.durable}
	server.Stderr = os.Stderr

	ready, err := server.StdoutPipe()
	d.must(err)
	d.must(server.Start())
	d.server = server

	_, err = io.ReadFull(ready, make([]byte, 1))
	d.must(err)

	sectorSize := strconv.Itoa(cmp.Or(d.config.SectorSize, 512))
	d.Device = d.run("losetup", "--find", "--show", "--direct-io=on", "--sector-size", sectorSize,
		filepath.Join(d.point, fileName))

	defer d.run("losetup", "--detach", d.Device) // the mount keeps it

	// Only syncs commit the journal, so that time does not hide a missing one.
	d.must(unix.Mount(d.Device, d.Dir, "ext4", 0, "commit=600"))
}

func (d *Disk) unmount() {
	_ = unix.Unmount(d.Dir, unix.MNT_DETACH) // it may not be mounted
	_ = unix.Unmount(d.point, unix.MNT_DETACH)
}

func (d *Disk) run(program string, args ...string) string {
	d.t.Helper()

	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v: %s", program, err, out)
	}

	return strings.TrimSpace(string(out))
}

func (d *Disk) must(err error) {
	d.t.Helper()

	if err != nil {
		d.t.Fatalf("model of a disk: %v", err)
	}
}
