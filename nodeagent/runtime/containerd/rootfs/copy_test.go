//go:build linux

package rootfs

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// readFiles returns what a directory has, except directories.
func readFiles(t *testing.T, dir string) files {
	t.Helper()

	found := files{}

	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, dir+"/")

		switch {
		case err != nil || entry.IsDir():
		case entry.Type().IsRegular():
			var content []byte

			content, err = os.ReadFile(path)
			found[name] = string(content)
		default:
			found[name], err = os.Readlink(path)
			found[name] = "-> " + found[name]
		}

		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	return found
}

func TestCopyStaysInsideImageAndTarget(t *testing.T) {
	node := files{"secret": "of the node"}.create(t)

	for name, test := range map[string]struct {
		layers    []files
		want      files
		isMissing bool
		refusal   string
	}{
		"layers are merged": {
			layers: []files{{"www/a": "new", "www/d/b": "b"}, {"www/a": "old", "www/d/c": "c", "other": ""}},
			want:   files{"a": "new", "d/b": "b", "d/c": "c"},
		},
		"links are kept, special files are not": {
			layers: []files{{"www/out": "-> " + node, "www/pipe": "fifo"}},
			want:   files{"out": "-> " + node},
		},
		"a link covers a directory": {
			layers: []files{{"www/d": "-> " + node}, {"www/d/planted": "x"}},
			want:   files{"d": "-> " + node},
		},
		"a directory covers a link": {
			layers: []files{{"www/d/planted": "x"}, {"www/d": "-> " + node}},
			want:   files{"d/planted": "x"},
		},
		"the directory is a link": {layers: []files{{"www": "-> /../srv", "srv/a": "a"}}, want: files{"a": "a"}},
		"it leads to the node":    {layers: []files{{"www": "-> " + node}}, isMissing: true},
		"it leads to /proc":       {layers: []files{{"www": "-> /proc/self/root"}}, isMissing: true},
		"it is a file":            {layers: []files{{"www": "fifo"}}, refusal: "has a file there"},
		"it is a loop":            {layers: []files{{"www": "-> www"}}, refusal: "links form a loop"},
	} {
		t.Run(name, func(t *testing.T) {
			view, err := open(t, test.layers...)
			if err != nil {
				t.Fatal(err)
			}

			order := runtime.FileCopy{Dir: "/www", Into: t.TempDir(), Progress: func(runtime.DiskUsage) {}}
			err = view.CopyDir(t.Context(), order)

			switch {
			case !test.isMissing:
				checkRefusal(t, err, test.refusal)
			case !errors.Is(err, runtime.ErrNoDirectory):
				t.Errorf("got %v, want %v", err, runtime.ErrNoDirectory)
			}

			if got := readFiles(t, order.Into); !maps.Equal(got, test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}

			if got := readFiles(t, node); len(got) != 1 {
				t.Errorf("the node has the files %v, want only its own", got)
			}
		})
	}
}

func TestCopyKeepsOwnersAndOmitsRemovedFiles(t *testing.T) {
	testkit.Require(t, testkit.Root) // to set owners, and to create whiteouts

	top := files{"www/a": "a"}.create(t)
	bottom := files{"www/removed": "x"}.create(t)
	order := runtime.FileCopy{Dir: "/www", Into: t.TempDir(), Progress: func(runtime.DiskUsage) {}}

	err := errors.Join(
		unix.Mknod(top+"/www/removed", unix.S_IFCHR, 0),
		os.Chown(top+"/www", 33, 34),
		unix.Chmod(top+"/www", 0o2750),
		os.Chown(top+"/www/a", 33, 34),
		unix.Chmod(top+"/www/a", 0o2750),
	)
	if err != nil {
		t.Fatal(err)
	}

	view, err := Open([]string{top, bottom})
	if err != nil {
		t.Fatal(err)
	}

	checkRefusal(t, view.CopyDir(t.Context(), order), "")

	if got := readFiles(t, order.Into); !maps.Equal(got, files{"a": "a"}) {
		t.Errorf("got %v, want only a", got)
	}

	for _, path := range []string{order.Into, order.Into + "/a"} {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil || st.Uid != 33 || st.Gid != 34 || st.Mode&0o7777 != 0o2750 {
			t.Errorf("%s: got %d:%d %o (%v), want 33:34 2750", path, st.Uid, st.Gid, st.Mode&0o7777, err)
		}
	}
}
