//go:build linux

package privileges

import (
	"os"
	"testing"
	"testing/fstest"
)

func TestCheckCgroups(t *testing.T) {
	pids := &fstest.MapFile{Data: []byte("1\n")}

	for name, c := range map[string]struct {
		files    fstest.MapFS
		isUsable bool
	}{
		"not mounted":            {fstest.MapFS{}, false},
		"version 1":              {fstest.MapFS{"memory/cgroup.procs": pids}, true},
		"version 2":              {fstest.MapFS{"cgroup.procs": pids}, true},
		"container":              {fstest.MapFS{"cgroup.procs": pids, "cgroup.type": {}}, false},
		"container with systemd": {fstest.MapFS{"cgroup.procs": {}, "cgroup.type": {}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			if err := os.CopyFS(root, c.files); err != nil {
				t.Fatal(err)
			}

			if err := checkCgroups(root); (err == nil) != c.isUsable {
				t.Errorf("got %v, want usable = %t", err, c.isUsable)
			}
		})
	}
}
