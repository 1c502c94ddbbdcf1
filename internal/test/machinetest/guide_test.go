//go:build linux

package machinetest

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// guideEnv returns the environment for the commands of a guide, with clusterd in the PATH.
// `clusterd dev` uses a cluster with the given name, so that the commands do not change
// another one.
func guideEnv(t *testing.T, name string) []string {
	t.Helper()

	bin := requirePrograms(t)
	dir := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\n[ \"$1\" != dev ] || set -- \"$@\" --name %s\nexec %s/clusterd \"$@\"\n",
		name, bin)
	if err := os.WriteFile(filepath.Join(dir, "clusterd"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}

	return []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "TF_CLI_ARGS=-no-color", "TF_DISABLE_PLUGIN_TLS=1"}
}

// loadAs loads the example image nginx:<tag> with the name that a guide uses for an image
// from Docker Hub.
func (c *cluster) loadAs(t *testing.T, tag, name string) {
	t.Helper()

	from, err := os.Open(testkit.ImagePath("nginx-" + tag))
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	path := filepath.Join(t.TempDir(), "image.tar")

	to, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}

	in := tar.NewReader(from)
	out := tar.NewWriter(to)
	for {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			break
		}

		if err != nil {
			t.Fatal(err)
		}

		b, err := io.ReadAll(in)
		if err != nil {
			t.Fatal(err)
		}

		if h.Name == "index.json" {
			b = bytes.ReplaceAll(b, []byte("library/nginx:"+tag), []byte("library/"+name))
			h.Size = int64(len(b))
		}

		if err := out.WriteHeader(h); err != nil {
			t.Fatal(err)
		}

		if _, err := out.Write(b); err != nil {
			t.Fatal(err)
		}
	}

	if err := errors.Join(out.Close(), to.Close()); err != nil {
		t.Fatal(err)
	}

	c.must(t, "image", "load", "-A", path)
}

// TestFirstApp executes the guides "First app" and "A shop", which continues it, in an empty
// directory, and compares the output of their commands.
func TestFirstApp(t *testing.T) {
	t.Parallel()

	c := startCluster(t, "hello") // the guide's `clusterd dev up` finds this cluster
	c.loadAs(t, "1.0", "nginx:1.27")
	c.loadAs(t, "2.0", "nginx:1.28")
	c.loadImages(t, "postgres-15", "bun-1.3")

	first := guidetest.Blocks(t, testkit.Path("docs/guides/first-app.md"))
	shop := guidetest.Blocks(t, testkit.Path("docs/guides/shop.md"))
	end := len(first) - 1 // removes the cluster, like the last block of the other guide
	if removal := shop[len(shop)-1].Text; first[end].Text != removal {
		t.Fatalf("the guides end with %q and %q, want the same removal of the cluster", first[end].Text, removal)
	}

	s := guidetest.NewSession(t, guideEnv(t, c.name)...)
	s.Follow(t, first[:end])
	s.Follow(t, shop)

	if left := listTraces(t, c.name); len(left) > 0 {
		t.Errorf("traces after the last command of the guide:\n%s", strings.Join(left, "\n"))
	}
}

// TestTroubleshooting creates the faults that the guide "Troubleshooting" describes, and
// checks that the guide's commands show the documented causes.
func TestTroubleshooting(t *testing.T) {
	t.Parallel()

	c := startCluster(t, "trouble")
	c.loadAs(t, "1.0", "nginx:1.27")

	hcl, err := os.ReadFile("testdata/troubleshooting.tf")
	if err != nil {
		t.Fatal(err)
	}

	c.terraform(t, string(hcl)).apply(t)
	before := map[string]func(){
		"The image has no shell": func() {
			c.loadAs(t, "1.0", "busybox:latest") // the example image has BusyBox
			c.terraform(t, `resource "clusterd_app" "site" {
				name   = "site"
				image  = "nginx:1.27"
				ports  = { http = 80 }
				health = { http = "/" }
			}`).apply(t)
		},
		"A node is not ready": func() { c.must(t, "dev", "node", "stop", "2", "--name", c.name) },
		"No server answers":   func() { c.must(t, "dev", "server", "stop", "1", "--name", c.name) },
	}

	sections := map[string][]guidetest.Block{}
	var order []string
	for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/troubleshooting.md")) {
		if sections[b.Section] == nil {
			order = append(order, b.Section)
		}

		sections[b.Section] = append(sections[b.Section], b)
	}

	s := guidetest.NewSession(t, append(c.env, guideEnv(t, c.name)...)...)
	for _, section := range order {
		if section == "Logs of servers and nodes" {
			break // it needs systemd, so internal/test/vmtest executes it; the runbooks after it have their own tests
		}

		t.Run(section, func(t *testing.T) {
			if fault := before[section]; fault != nil {
				fault()
				delete(before, section)
			}

			s.Follow(t, sections[section])
		})
	}

	if len(before) > 0 {
		t.Errorf("the guide has no sections for these faults: %v", before)
	}
}
