package pod

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// listTree returns the files in a directory with their modes and contents, and its directories.
func listTree(t *testing.T, dir string) string {
	t.Helper()

	var entries []string

	err := filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err != nil || name == dir {
			return err
		}

		entry := strings.TrimPrefix(name, dir+"/")
		if info.IsDir() {
			entries = append(entries, entry+"/")
			return nil
		}

		text, err := os.ReadFile(name)
		entries = append(entries, fmt.Sprintf("%s:%o=%s", entry, info.Mode(), text))

		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	return strings.Join(entries, " ")
}

func TestMountHasKeysAndMountPoints(t *testing.T) {
	values := content.Values{
		"config/web":  {"a": {Text: "1"}, "sites/b": {Binary: []byte("2")}},
		"secret/tls":  {"key": {Text: "3"}},
		"secret/same": {"a": {}},
		"secret/deep": {"a/b": {}},
		"secret/evil": {"../a": {}},
	}
	file := os.Args[0]
	dir := t.TempDir()

	for name, tc := range map[string]struct {
		mount api.Mount
		inner []runtime.Mount
		want  string // the tree, or a part of the error
	}{
		"both":   {mount: api.Mount{Config: "web", Secret: "tls"}, want: "a:444=1 key:400=3 sites/ sites/b:444=2"},
		"mode":   {mount: api.Mount{Secret: "tls@0123456789abcdef", Mode: "0555"}, want: "key:555=3"},
		"empty":  {mount: api.Mount{Config: "none"}},
		"clash":  {mount: api.Mount{Config: "web", Secret: "same"}, want: "both have key a"},
		"below":  {mount: api.Mount{Config: "web", Secret: "deep"}, want: "key a is a file, but a/b needs it"},
		"escape": {mount: api.Mount{Secret: "evil"}, want: `key "../a" of secret evil cannot be a file`},
		"inner mounts replace keys": {
			mount: api.Mount{Config: "web"},
			inner: []runtime.Mount{{Source: dir, Target: "/m/a"}, {Source: file, Target: "/m/sites"}},
			want:  "a/ sites:444=",
		},
		"mount below a key": {
			mount: api.Mount{Config: "web"},
			inner: []runtime.Mount{{Source: dir, Target: "/m/a/b"}},
			want:  "key a is a file, but a/b needs it",
		},
		"read-only scratch space": {
			mount: api.Mount{Scratch: "1Mi", ReadOnly: new(true)},
			inner: []runtime.Mount{
				{Source: dir, Target: "/m/a"}, {Source: file, Target: "/m/a/b"}, {Source: file, Target: "/m/c/d"},
				{Source: file, Target: "/more"},
			},
			want: "a/ c/ c/d:444=",
		},
	} {
		t.Run(name, func(t *testing.T) {
			files := &Files{Dir: t.TempDir(), Memory: t.TempDir()}
			w := &worker{cfg: &Config{Files: files}, mounted: map[string]string{"scratch:/m": t.TempDir()}}
			w.pod.Spec.Mounts = map[string]api.Mount{"/m": tc.mount}

			for range 2 { // as after a restart of the container
				all := append(w.mountsOf(api.MainContainer), tc.inner...)

				err := w.prepareDirectories(api.MainContainer, values, all)
				if errors.Is(err, errInvalidReference) && tc.want != "" && strings.Contains(err.Error(), tc.want) {
					return
				}

				if got := listTree(t, all[0].Source); err != nil || got != tc.want {
					t.Errorf("got %q (%v), want %q", got, err, tc.want)
				}

				if isInMemory := strings.HasPrefix(all[0].Source, files.Memory); isInMemory != (tc.mount.Secret != "") {
					t.Errorf("got the source %s, want one in %s exactly for a secret", all[0].Source, files.Memory)
				}
			}
		})
	}
}
