//go:build linux

package volume

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// subdirPod returns a pod that mounts a directory of the volume "data", with from_image.
func subdirPod(uid, path string) *api.Pod {
	return pod(uid, map[string]api.Mount{"/d": {Volume: "data", Path: path, FromImage: new(true)}})
}

// mountPath returns the directory that a new pod gets for a path of the volume "data".
func (n *node) mountPath(uid, path string) string {
	n.t.Helper()

	p := subdirPod(uid, path)

	return n.mount(p)[p.Spec.Mounts["/d"].Source("/d")]
}

func (n *node) fillPath(path string, write func(dir string) error) (isOccupied bool, err error) {
	p := subdirPod("any", path)
	return n.Fill(n.t.Context(), p, p.Spec.ListImageCopies()[0], write)
}

func wantText(t *testing.T, path, want string) {
	t.Helper()

	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("%s: got %q (%v), want %q", path, got, err, want)
	}
}

func wantPathError(t *testing.T, err error) {
	t.Helper()

	if _, ok := errors.AsType[*PathError](err); !ok {
		t.Errorf("got %v, want a PathError", err)
	}
}

func TestSubdirStaysMountedWhenItsPathIsSwapped(t *testing.T) {
	n := newNode(t)
	n.volume("data", "16Mi")

	top := n.mountPath("whole", "")
	dir := n.mountPath("a", "site/html")
	must(t, os.WriteFile(dir+"/index", []byte("own"), 0o600))
	wantText(t, top+"/site/html/index", "own")

	var system unix.Statfs_t
	if err := unix.Statfs(dir, &system); err != nil || system.Flags&unix.ST_NOSUID == 0 {
		t.Errorf("got the flags %x (%v), want nosuid", system.Flags, err)
	}

	if fi, err := os.Stat(dir); err != nil || fi.Mode().Perm() != 0o777 {
		t.Errorf("got %v (%v), want a directory for all users", fi, err)
	}

	outside := t.TempDir()
	must(t, errors.Join(os.Rename(top+"/site", top+"/moved"), os.Symlink(outside, top+"/site")))

	n.open()
	wantText(t, n.mountPath("a", "site/html")+"/index", "own")

	for _, path := range []string{"site", "site/html", "moved/html/index"} {
		_, err := n.Mount(t.Context(), subdirPod("b", path))
		wantPathError(t, err)

		_, err = n.fillPath(path, writeSite)
		wantPathError(t, err)
	}

	if entries, err := os.ReadDir(outside); err != nil || len(entries) > 0 {
		t.Errorf("the node has got %v (%v), want nothing", entries, err)
	}

	for _, uid := range []string{"whole", "b", "a"} {
		must(t, n.Unmount(t.Context(), uid))
	}

	if left, err := mounts.Below(n.cfg.RunDir + "/"); err != nil || len(left) > 0 {
		t.Errorf("got %d mounts (%v) without pods, want none", len(left), err)
	}
}

func TestSubdirWinsRaceWithLink(t *testing.T) {
	n := newNode(t)
	n.volume("data", "16Mi")

	top := n.mountPath("whole", "")
	must(t, errors.Join(
		os.Mkdir(top+"/html", 0o777),
		os.WriteFile(top+"/html/index", []byte("own"), 0o600),
		os.Symlink(t.TempDir(), top+"/link"),
	))

	var (
		isOver   atomic.Bool
		attacker sync.WaitGroup
	)

	defer attacker.Wait()
	defer isOver.Store(true)

	attacker.Go(func() {
		for !isOver.Load() {
			_ = unix.Renameat2(unix.AT_FDCWD, top+"/html", unix.AT_FDCWD, top+"/link", unix.RENAME_EXCHANGE)
		}
	})

	for mounted := 0; mounted < 100 && !t.Failed(); {
		dirs, err := n.Mount(t.Context(), subdirPod(fmt.Sprint("pod-", mounted), "html"))
		if err != nil {
			wantPathError(t, err)
			continue
		}

		wantText(t, dirs["volume:data/html"]+"/index", "own")
		mounted++
	}
}

// writeSite writes the files of an image.
func writeSite(dir string) error {
	return errors.Join(
		os.Mkdir(dir+"/uploads", 0o755),
		os.WriteFile(dir+"/uploads/logo", []byte("image"), 0o600),
		os.WriteFile(dir+"/index", []byte("image"), 0o600),
		os.Chown(dir, 33, 33),
		os.Chmod(dir, 0o750),
	)
}

func TestFillHappensOnce(t *testing.T) {
	n := newNode(t)
	n.volume("data", "16Mi")

	dir := n.mountPath("a", "html")
	uploads := n.mountPath("b", "html/uploads")

	var (
		copies atomic.Int32
		pods   sync.WaitGroup
	)

	fillOnce := func() {
		isOccupied, err := n.fillPath("html", func(dir string) error {
			copies.Add(1)
			return writeSite(dir)
		})
		if isOccupied || err != nil {
			t.Errorf("got %t, %v, want success", isOccupied, err)
		}
	}

	for range 4 {
		pods.Go(fillOnce)
	}

	pods.Wait()
	wantText(t, dir+"/index", "image")
	wantText(t, uploads+"/logo", "image")

	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil || st.Uid != 33 || st.Mode&0o777 != 0o750 {
		t.Errorf("got the owner %d and the mode %o (%v), want those of the image", st.Uid, st.Mode, err)
	}

	must(t, errors.Join(os.Remove(dir+"/index"), os.Remove(uploads+"/logo")))
	n.reboot()
	n.open()
	n.mountPath("a", "html")
	fillOnce()

	if got := copies.Load(); got != 1 {
		t.Errorf("got %d copies, want 1", got)
	}
}

func TestFillAfterAccidents(t *testing.T) {
	n := newNode(t)
	n.volume("data", "16Mi")

	top := n.mountPath("whole", "")
	writeOwn := func(path string) error { return os.WriteFile(path+"/index", []byte("own"), 0o600) }

	for path, test := range map[string]struct {
		before      func(f dirFill, dir string) error
		during      func(dir string) error
		index, logo string
	}{
		"restored":                {before: func(_ dirFill, dir string) error { return writeOwn(dir) }, index: "own"},
		"written during the copy": {during: writeOwn, index: "own"},
		"killed in the copy": {
			before: func(f dirFill, _ string) error {
				return errors.Join(os.MkdirAll(f.partial+"/uploads", 0o700), writeOwn(f.partial))
			},
			index: "image",
			logo:  "image",
		},
		"killed between renames": {
			before: func(f dirFill, dir string) error {
				return errors.Join(os.MkdirAll(f.ready, 0o700), writeSite(f.ready), writeOwn(dir))
			},
			index: "own",
			logo:  "image",
		},
	} {
		dir := n.mountPath("a", path)
		if test.before != nil {
			must(t, test.before(newFill(top, path), dir))
		}

		isOccupied, err := n.fillPath(path, func(into string) error {
			if test.during != nil {
				must(t, test.during(dir))
			}

			return writeSite(into)
		})
		if want := test.logo == ""; err != nil || isOccupied != want {
			t.Errorf("%s: got %t, %v, want %t", path, isOccupied, err, want)
		}

		wantText(t, filepath.Join(top, path, "index"), test.index)
		wantText(t, filepath.Join(top, path, "uploads/logo"), test.logo)
	}

	_, err := n.fillPath("large", func(dir string) error { return os.WriteFile(dir+"/a", make([]byte, 32<<20), 0o600) })
	wantPathError(t, err)

	if n.IsFull(top) {
		t.Error("a failed copy keeps its space")
	}
}
