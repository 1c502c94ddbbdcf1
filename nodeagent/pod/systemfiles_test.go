package pod

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func newSystemFilesWorker(t *testing.T, spec api.PodTemplate) *worker {
	t.Helper()

	files := &Files{
		Dir:       t.TempDir(),
		Memory:    t.TempDir(),
		Hosts:     func(name, _ string) string { return name + "\n" },
		Resolv:    func(string) string { return "cluster\n" },
		NodeHosts: filepath.Join(t.TempDir(), "hosts"),
	}
	if err := os.WriteFile(files.NodeHosts, []byte("node"), 0o644); err != nil {
		t.Fatal(err)
	}

	return &worker{
		cfg:     &Config{Files: files},
		pod:     api.Pod{Meta: api.Meta{Name: "web-1", UID: "u1"}, Spec: api.PodSpec{PodTemplate: spec}},
		mounted: map[string]string{api.Mount{Host: "/etc/hosts"}.Source(hostsPath): files.NodeHosts},
	}
}

// prepareStart writes the files for a start of a container, and returns their mounts by target.
func prepareStart(t *testing.T, w *worker, container string) map[string]runtime.Mount {
	t.Helper()

	values := content.Values{"config/net": {"hosts": {Text: "db\n"}}}

	_, mounts, err := w.writeContents(container, values, nil)
	if err != nil {
		t.Fatal(err)
	}

	byTarget := map[string]runtime.Mount{}
	for _, m := range mounts {
		if _, isCovered := byTarget[m.Target]; isCovered {
			t.Errorf("got two mounts at %s, want one", m.Target)
		}

		byTarget[m.Target] = m
	}

	return byTarget
}

// describeFile returns the access to a mounted file, its mode and its text.
func describeFile(t *testing.T, m runtime.Mount) string {
	t.Helper()

	text, readErr := os.ReadFile(m.Source)

	info, err := os.Stat(m.Source)
	if err := errors.Join(readErr, err); err != nil {
		t.Fatal(err)
	}

	access := map[bool]string{true: "ro", false: "rw"}[m.ReadOnly]

	return access + " " + info.Mode().String() + " " + string(text)
}

func TestSystemFiles(t *testing.T) {
	for name, tc := range map[string]struct {
		container   api.Container
		hostNetwork bool
		want        map[string]string
	}{
		"default": {want: map[string]string{
			"/etc/hosts":           "rw -rw-r--r-- web-1\n",
			"/etc/hostname":        "rw -rw-r--r-- web-1\n",
			"/etc/resolv.conf":     "rw -rw-r--r-- cluster\n",
			"/dev/termination-log": "rw -rw-rw-rw- ",
		}},
		"read-only root": {
			container: api.Container{Security: &api.Security{ReadOnlyRoot: new(true)}},
			want: map[string]string{
				"/etc/hosts":           "ro -rw-r--r-- web-1\n",
				"/etc/resolv.conf":     "ro -rw-r--r-- cluster\n",
				"/dev/termination-log": "rw -rw-rw-rw- ",
			},
		},
		"declared hosts follow those of the node": {
			container:   api.Container{Files: map[string]api.File{"/etc/hosts": {Content: "\uFEFFmail\r\n"}}},
			hostNetwork: true,
			want:        map[string]string{"/etc/hosts": "rw -rw-r--r-- web-1\nnode\nmail\n"},
		},
		"hosts from a config, for all users": {
			container: api.Container{Files: map[string]api.File{"/etc/hosts": {Config: "net/hosts", Mode: "0666"}}},
			want:      map[string]string{"/etc/hosts": "rw -rw-rw-rw- web-1\ndb\n"},
		},
		"a declared resolver replaces ours": {
			container: api.Container{Files: map[string]api.File{"/etc/resolv.conf": {Content: "own"}}},
			want:      map[string]string{"/etc/resolv.conf": "ro -r--r--r-- own"},
		},
		"a mount replaces the hosts": {
			container: api.Container{Mounts: map[string]api.Mount{"/etc/hosts": {Host: "/etc/hosts"}}},
			want:      map[string]string{"/etc/hosts": "rw -rw-r--r-- node"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newSystemFilesWorker(t, api.PodTemplate{Container: tc.container, HostNetwork: &tc.hostNetwork})
			mounts := prepareStart(t, w, api.MainContainer)

			for target, want := range tc.want {
				if got := describeFile(t, mounts[target]); got != want {
					t.Errorf("%s is %q, want %q", target, got, want)
				}
			}
		})
	}
}

func TestAStartResetsOnlyTheHostsOfItsContainer(t *testing.T) {
	w := newSystemFilesWorker(t, api.PodTemplate{Sidecars: map[string]api.Container{"vpn": {}}})
	main := prepareStart(t, w, api.MainContainer)

	for _, mounts := range []map[string]runtime.Mount{main, prepareStart(t, w, "vpn")} {
		for _, m := range mounts {
			if err := os.WriteFile(m.Source, []byte("changed"), 0); err != nil {
				t.Fatal(err)
			}
		}
	}

	vpn := prepareStart(t, w, "vpn")
	got := []string{
		describeFile(t, main["/etc/hosts"]),
		describeFile(t, vpn["/etc/hosts"]),
		describeFile(t, vpn["/etc/resolv.conf"]),
	}

	want := []string{"rw -rw-r--r-- changed", "rw -rw-r--r-- web-1\n", "rw -rw-r--r-- changed"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("hosts of main, and hosts and resolver of the restarted sidecar (-want +got):\n%s", diff)
	}
}
