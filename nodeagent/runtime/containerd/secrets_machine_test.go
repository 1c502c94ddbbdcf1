//go:build linux && !short

package containerd_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const secretValue = "a-value-of-a-secret"

// containerWithSecret has the value in a variable, as a part of another one, and in an argument.
func (p *pod) containerWithSecret(name string, script ...string) runtime.Container {
	c := p.container(name, append([]string{"env=KEY", "env=URL", "env=" + secretValue}, script...)...)
	c.Env = []string{"KEY=" + secretValue, "URL=db://" + secretValue + "@db"}
	c.Secrets = []string{secretValue}

	return c
}

// listFilesWithSecret returns the files of the daemon and the runtime that have secretValue.
func (p *pod) listFilesWithSecret() (files []string) {
	_ = filepath.WalkDir(p.m.dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(secretValue)) {
				files = append(files, path)
			}
		}

		return nil // files come and go
	})

	return files
}

func TestSecretsStayInMemory(t *testing.T) {
	p := newPod(t)
	p.start(p.container("first", "forever")) // it starts the shim

	c := p.containerWithSecret("main", "forever")
	p.start(c)
	p.waitFor(c, "db://"+secretValue+"@db")

	var out strings.Builder

	_, err := p.m.runtime.Exec(t.Context(), c.ID, []string{"/toolbox", "env=KEY"}, false, runtime.ExecIO{Stdout: &out})
	if err != nil || !strings.Contains(out.String(), secretValue) {
		t.Errorf("a command printed %q (%v), want the secret", out.String(), err)
	}

	if files := p.listFilesWithSecret(); len(files) != 1 || filepath.Dir(files[0]) != p.m.config.MemoryDir() {
		t.Errorf("got the secret in %q, want it in one file in memory", files)
	}

	if err := p.m.runtime.Remove(t.Context(), c.ID); err != nil {
		t.Fatal(err)
	}

	if files := p.listFilesWithSecret(); len(files) > 0 {
		t.Errorf("got the secret of a removed container in %q", files)
	}
}

// A reboot between Create and Start must neither start a container without its secrets, nor block it for good.
func TestContainerThatLostItsSecretsIsCreatedAgain(t *testing.T) {
	p := newPod(t)

	c := p.containerWithSecret("main", "exit=0")
	if err := p.m.runtime.Create(t.Context(), c); err != nil {
		t.Fatal(err)
	}

	for _, file := range p.listFilesWithSecret() {
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := p.m.runtime.Start(t.Context(), c.ID); !errors.Is(err, runtime.ErrNotFound) {
		t.Fatalf("got %v, want %v", err, runtime.ErrNotFound)
	}

	if out := p.run(c); !strings.Contains(out, secretValue) {
		t.Errorf("got the output %q, want the secret", out)
	}
}
