//go:build linux

// Package drivertest is the conformance suite of volume drivers. It needs root.
package drivertest

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver"
)

// Config describes the driver under test.
type Config struct {
	// Open returns the driver. A later call returns it as after a restart of the agent.
	Open func() driver.Driver
	// Template has the settings of all volumes.
	Template api.DriverVolume
	// Size returns the bytes that the node's mount of a volume has.
	Size func(v api.DriverVolume, dir string) int64
}

// Run checks the invariants of package driver. It makes each call twice, like a caller that was killed.
func Run(t *testing.T, cfg Config) {
	for name, test := range map[string]func(*suite){
		"a new volume is empty and writable": testNewVolume,
		"files outlive the mount":            testPersistence,
		"a restarted agent finds the mount":  testRestart,
		"volumes are separate":               testSeparation,
		"growth keeps the files":             testGrowth,
		"a deleted volume is not mounted":    testDeletion,
	} {
		t.Run(name, func(t *testing.T) { test(&suite{T: t, cfg: cfg, driver: cfg.Open()}) })
	}
}

func testNewVolume(s *suite) {
	dir := s.mount(s.create())

	entries := s.list(dir)

	info, err := os.Stat(dir)
	s.check(err)

	// All users must be able to write to a new volume.
	if len(entries) > 0 || info.Mode().Perm() != 0o777 {
		s.Errorf("got the files %v and the mode %s, want none and 0777", entries, info.Mode())
	}
}

func testPersistence(s *suite) {
	v := s.create()
	dir := s.mount(v)
	s.write(dir)
	s.unmount(v)

	if _, err := os.Stat(filepath.Join(dir, fileName)); err == nil {
		s.Errorf("%s still has the file after Unmount", dir)
	}

	// A repeated Create must not erase the volume.
	_, err := s.driver.Create(s.Context(), *v)
	s.check(err)
	s.expectFile(s.mount(v))
}

func testRestart(s *suite) {
	v := s.create()
	dir := s.mount(v)
	s.write(dir)

	// The open file stands for a running pod, whose mount the restarted agent must leave intact.
	open, err := os.Open(filepath.Join(dir, fileName))
	s.check(err)

	defer open.Close()

	s.driver = s.cfg.Open()

	if got := s.mount(v); got != dir {
		s.Errorf("got the directory %s, want %s as before", got, dir)
	}

	_, err = open.Read(make([]byte, 1))
	s.check(err)
}

func testSeparation(s *suite) {
	first := s.mount(s.create())
	s.write(first)

	second := s.create()
	if entries := s.list(s.mount(second)); len(entries) > 0 {
		s.Errorf("the second volume has the files %v, want none", entries)
	}

	s.remove(second)
	s.expectFile(first)
}

func testGrowth(s *suite) {
	v := s.create()
	dir := s.mount(v)
	s.write(dir)
	before := s.cfg.Size(*v, dir)
	s.unmount(v)

	v.Size *= 2

	for range 2 {
		_, err := s.driver.Grow(s.Context(), *v)
		s.check(err)
	}

	dir = s.mount(v)
	s.twice(s.driver.GrowMount, v)

	// The size need not double exactly, because the file system has an overhead.
	if got := s.cfg.Size(*v, dir); got < before*3/2 {
		s.Errorf("got %d bytes, want about twice %d", got, before)
	}

	s.expectFile(dir)
}

func testDeletion(s *suite) {
	v := s.create()
	s.write(s.mount(v))
	s.remove(v)

	if dir, err := s.driver.Mount(s.Context(), *v); err == nil {
		s.Errorf("the deleted volume was mounted at %s, want an error", dir)
	}
}

type suite struct {
	*testing.T
	cfg    Config
	driver driver.Driver
}

func (s *suite) check(err error) {
	s.Helper()

	if err != nil {
		s.Fatal(err)
	}
}

// twice makes a call and repeats it. It also works during the cleanup of the test.
func (s *suite) twice(call func(context.Context, api.DriverVolume) error, v *api.DriverVolume) {
	s.Helper()

	for range 2 {
		s.check(call(context.WithoutCancel(s.Context()), *v))
	}
}

func (s *suite) create() *api.DriverVolume {
	v := s.cfg.Template
	v.ID = api.NewUID()
	v.Size = 32 << 20

	first, err := s.driver.Create(s.Context(), v)
	s.check(err)

	second, err := s.driver.Create(s.Context(), v)
	s.check(err)

	if first.Handle == "" || first.Handle != second.Handle {
		s.Fatalf("got the handles %q and %q, want the same twice", first.Handle, second.Handle)
	}

	v.Handle = first.Handle
	v.Context = first.Context
	s.Cleanup(func() { s.remove(&v) })

	return &v
}

func (s *suite) mount(v *api.DriverVolume) (dir string) {
	for range 2 {
		node, err := s.driver.DescribeNode(s.Context())
		s.check(err)

		v.Attachment.NodeID = node.NodeID

		attached, err := s.driver.Attach(s.Context(), *v)
		s.check(err)

		v.Attachment.Context = attached.Context

		dir, err = s.driver.Mount(s.Context(), *v)
		s.check(err)
	}

	return dir
}

func (s *suite) unmount(v *api.DriverVolume) {
	// The contract of driver.Driver promises that Unmount needs no secrets.
	withoutSecrets := *v
	withoutSecrets.Secrets = nil
	s.twice(s.driver.Unmount, &withoutSecrets)
	s.twice(s.driver.Detach, v)
}

func (s *suite) remove(v *api.DriverVolume) {
	s.unmount(v)
	s.twice(s.driver.Delete, v)
}

const (
	fileName  = "file"
	fileText  = "precious"
	fileOwner = 1234
)

// list returns the files of a volume, without the directory that ext4 starts with.
func (s *suite) list(dir string) []os.DirEntry {
	entries, err := os.ReadDir(dir)
	s.check(err)

	return slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.Name() == "lost+found" })
}

func (s *suite) write(dir string) {
	s.check(os.WriteFile(filepath.Join(dir, fileName), []byte(fileText), 0o600))
	s.check(os.Chown(filepath.Join(dir, fileName), fileOwner, fileOwner))
}

func (s *suite) expectFile(dir string) {
	s.Helper()

	text, err := os.ReadFile(filepath.Join(dir, fileName))
	s.check(err)

	var st syscall.Stat_t
	s.check(syscall.Stat(filepath.Join(dir, fileName), &st))

	if string(text) != fileText || st.Uid != fileOwner {
		s.Errorf("got %q of user %d, want %q of user %d", text, st.Uid, fileText, fileOwner)
	}
}
