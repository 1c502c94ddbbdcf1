//go:build linux

package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
)

// newMachine returns a machine whose containerd has these settings, and the path of their file.
func newMachine(t *testing.T, settings string) (cri.Setup, string) {
	t.Helper()

	s := cri.Setup{ProgramDir: "/usr/bin", RunDir: "/run/node", EtcDir: t.TempDir()}
	path := filepath.Join(s.EtcDir, "containerd/config.toml")

	if err := writeFile(path, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}

	return s, path
}

// apply writes the settings, checks that nothing is left to do, and returns what the plan showed.
func apply(t *testing.T, product cri.Product, s cri.Setup) string {
	t.Helper()

	plan, err := NewPlan(product, s)
	if err != nil {
		t.Fatal(err)
	}

	if err := plan.Write(); err != nil {
		t.Fatal(err)
	}

	if next, err := NewPlan(product, s); err != nil || len(next) > 0 {
		t.Errorf("second plan: got %v, %v, want an empty one", next, err)
	}

	return plan.String()
}

func readFile(t *testing.T, path string) string {
	t.Helper()

	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	return string(content)
}

func TestWritesMissingFiles(t *testing.T) {
	for _, product := range []cri.Product{cri.Containerd, cri.CRIO} {
		t.Run(string(product), func(t *testing.T) {
			s := cri.Setup{ProgramDir: "/usr/bin", RunDir: "/run/node", EtcDir: t.TempDir()}
			shown := apply(t, product, s)

			for _, file := range cri.Settings(product, s) {
				info, err := os.Stat(file.Path)
				if err != nil || info.Mode() != file.Mode || !strings.Contains(shown, file.Path) {
					t.Errorf("%s: got %v, %v, want the mode %s and its name in\n%s",
						file.Path, info, err, file.Mode, shown)
				}
			}
		})
	}
}

func TestKeepsSettingsOfTheOperator(t *testing.T) {
	const settings = `# The big disk.
version = 2
root = "/data/containerd"

[plugins."io.containerd.grpc.v1.cri"]
cni = { bin_dir = "/usr/lib/cni" }
registry.configs."example.com".auth.password = "hunter2"
`

	s, path := newMachine(t, settings)

	shown := apply(t, cri.Containerd, s)
	if strings.Contains(shown, "hunter2") || !strings.Contains(shown, `bin_dir = "/usr/lib/cni" -> `) {
		t.Errorf("got this plan, want the replaced value and no password:\n%s", shown)
	}

	merged := readFile(t, path)
	for _, want := range []string{"/data/containerd", "hunter2", cri.DefaultRegistry} {
		if !strings.Contains(merged, want) {
			t.Errorf("the file lacks %s:\n%s", want, merged)
		}
	}

	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v, want the previous mode", info, err)
	}

	s.HasSystemd = true
	apply(t, cri.Containerd, s)

	for suffix, want := range map[string]string{".before-clusterd": settings, ".before-clusterd.2": merged} {
		if got := readFile(t, path+suffix); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", suffix, got, want)
		}
	}
}

// Pods would otherwise run without the runc of clusterd, and its fixes.
func TestReplacesAnotherDefaultRuntime(t *testing.T) {
	s, _ := newMachine(t, `version = 2
plugins."io.containerd.grpc.v1.cri".containerd.default_runtime_name = "nvidia"`)

	if shown := apply(t, cri.Containerd, s); !strings.Contains(shown, `default_runtime_name = "nvidia" -> "runc"`) {
		t.Errorf("got this plan, want runc as the default runtime:\n%s", shown)
	}
}

func TestEnablesCRIInTheFileOfDocker(t *testing.T) {
	s, path := newMachine(t, `disabled_plugins = ["cri"]`)
	apply(t, cri.Containerd, s)

	got := readFile(t, path)
	if !strings.Contains(got, "disabled_plugins = []") || !strings.Contains(got, "version = 2") {
		t.Errorf("got this file, want version 2 and no disabled plugin:\n%s", got)
	}
}

func TestRefusesFilesThatItWouldBreak(t *testing.T) {
	for name, settings := range map[string]string{
		"a later version":              "version = 3",
		"plugins of the first version": "[plugins.linux]\nshim_debug = true",
		"no TOML":                      "version = ",
	} {
		t.Run(name, func(t *testing.T) {
			s, path := newMachine(t, settings)

			_, err := NewPlan(cri.Containerd, s)
			if err == nil || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), "move it away") {
				t.Errorf("got %v, want an error with the file and the way out", err)
			}
		})
	}
}

// A merged file needs no further change.
func FuzzMerge(f *testing.F) {
	needed := []byte(cri.Settings(cri.Containerd, cri.Setup{})[0].Content)

	f.Add(needed)
	f.Add([]byte("version = 2\nplugins = 1\ndisabled_plugins = [['cri'], 'cri', {a = 1}]"))

	f.Fuzz(func(t *testing.T, existing []byte) {
		merged, _, err := mergeContainerdSettings(existing, needed)
		if err != nil {
			return
		}

		if _, edits, err := mergeContainerdSettings(merged, needed); err != nil || len(edits) > 0 {
			t.Errorf("second merge: got %q, %v, want no change", edits, err)
		}
	})
}

func TestUsesTheConmonOfCRIO(t *testing.T) {
	const runtimes = "[crio.runtime.runtimes]\n"

	for name, tc := range map[string]struct{ file, content, want string }{
		"a file of the package": {
			file:    "crio.conf.d/10-crio.conf",
			content: runtimes + `crun.monitor_path = "/usr/libexec/crio/conmon"` + "\nrunc.runtime_root = '/run/runc'",
			want:    "/usr/libexec/crio/conmon",
		},
		"the main file": {
			file:    "crio.conf",
			content: runtimes + `runc = { runtime_type = "oci", monitor_path = "/usr/bin/crio-conmon" }`,
			want:    "/usr/bin/crio-conmon",
		},
		"another monitor": {
			file:    "crio.conf",
			content: runtimes + `rs = { runtime_type = "pod", monitor_path = "/usr/bin/conmonrs" }`,
		},
		"our file before an upgrade": {
			file:    "crio.conf.d/90-clusterd.conf",
			content: runtimes + `clusterd.monitor_path = "/removed/conmon"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := cri.Setup{ProgramDir: "/usr/bin", RunDir: "/run/node", EtcDir: t.TempDir()}
			if err := writeFile(filepath.Join(s.EtcDir, "crio", tc.file), []byte(tc.content), 0o644); err != nil {
				t.Fatal(err)
			}

			if shown, want := apply(t, cri.CRIO, s), `monitor_path = "`+tc.want+`"`; !strings.Contains(shown, want) {
				t.Errorf("got this plan, want %s:\n%s", want, shown)
			}
		})
	}
}
