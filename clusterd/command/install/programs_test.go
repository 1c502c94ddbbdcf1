//go:build unix

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

func TestRefusalOfRootIsQuoted(t *testing.T) {
	const refusal = "Please login as the user admin"

	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	writeFile(t, dir+"/ssh", "#!/bin/sh\n[ $1 != -G ] || exec echo hostname m1\necho "+refusal+"; exit 142")

	in := installer{ssh: &sshClient{}}
	if _, err := in.inspect(t.Context(), "root@m1"); err == nil || !strings.Contains(err.Error(), refusal) {
		t.Errorf("got %v, want %q", err, refusal)
	}
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()

	if err := writeProgram(path, []byte(content)); err != nil {
		t.Fatal(err)
	}
}

func TestProviderIsTheNewestBuildAndSettingsStay(t *testing.T) {
	const settings = "provider_installation { direct {} }"

	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("TF_CLI_CONFIG_FILE", "")
	writeFile(t, filepath.Join(home, ".terraformrc"), settings)

	s := source{dir: t.TempDir()}
	platform := runtime.GOOS + "_" + runtime.GOARCH
	registered := filepath.Join(home, ".terraform.d/plugins/registry.terraform.io/clusterd/clusterd/0.1.0", platform)

	for _, build := range []string{"first", "second"} {
		writeFile(t, filepath.Join(s.dir, platform, providerName), "#!/bin/sh\nprintf "+build)

		if got, err := installProvider(s); err != nil || !strings.Contains(got, ".terraformrc hides the provider") {
			t.Errorf("got %q, %v, want a warning about the settings", got, err)
		}

		if got, err := exec.Command(filepath.Join(registered, providerName+"_v0.1.0")).Output(); string(got) != build {
			t.Errorf("got the build %q, %v, want %s", got, err, build)
		}
	}

	if got, err := os.ReadFile(filepath.Join(home, ".terraformrc")); string(got) != settings {
		t.Errorf("got the settings %q, %v, want them unchanged", got, err)
	}
}
