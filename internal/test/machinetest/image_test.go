//go:build linux

package machinetest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// loadImages loads example images for all namespaces.
func (c *cluster) loadImages(t testing.TB, names ...string) {
	t.Helper()
	testkit.Require(t, testkit.Image(names...))

	for _, name := range names {
		c.must(t, "image", "load", "-A", testkit.ImagePath(name))
	}
}

// testImageFromDocker checks that nodes unpack what docker save writes: Docker's own format before version 25,
// and an OCI layout since.
func testImageFromDocker(t *testing.T, c *cluster) {
	docker := installed.StartDocker(t, installed.DockerConfig{Flags: installed.NoDockerNetwork})

	layer := t.TempDir() + "/layer.tar"
	installed.Run(t, "", "tar", "-cf", layer, "-C", testkit.Path("."), "LICENSE")
	docker.Run(t, "import", layer, "shop/license:1")

	user := &cluster{name: c.name, bin: c.bin}
	user.env = slices.Concat(installed.Env(), c.env, []string{"DOCKER_HOST=unix://" + docker.Address})

	for range 2 {
		user.must(t, "image", "load", "--from-docker", "shop/license:1")
	}

	if got := c.must(t, "image", "list"); strings.Count(got, "shop/license@sha256:") != 1 {
		t.Errorf("got the images\n%s\nwant one digest of shop/license", got)
	}

	if got := user.try("image", "load", "--from-docker", "absent:1"); !strings.Contains(got, "docker save: Error") {
		t.Errorf("for an image that Docker lacks: got %q, want its error", got)
	}
}

// testLateImage checks that nodes which were down when an image was loaded get it from
// another node.
func testLateImage(t *testing.T, c *cluster, late ...string) {
	loaded := func() []string {
		images := get(t, c, api.Images)

		i := slices.IndexFunc(images, func(i *api.Image) bool {
			return i.Spec.Name() == "nginx" && slices.Contains(i.Spec.Tags, "2.0")
		})
		if i < 0 {
			return nil
		}

		return images[i].Status.Nodes
	}

	for _, node := range late {
		c.must(t, "dev", "node", "stop", node, "--name", c.name)
		c.waitForVerdict(t, node, api.VerdictDead)
	}

	c.loadImages(t, "nginx-2.0")

	others := slices.DeleteFunc([]string{"w1", "w2", "w3"}, func(n string) bool { return slices.Contains(late, n) })
	if on := loaded(); !slices.Equal(on, others) {
		t.Fatalf("the image is on %v, want %v", on, others)
	}

	for _, node := range late {
		c.must(t, "dev", "node", "start", node, "--name", c.name)
		c.waitForVerdict(t, node, api.VerdictReady)
	}

	m := c.terraform(t, `
resource "clusterd_app" "late" {
  name     = "late"
  image    = "nginx:2.0"
  per_node = true
  cpu      = "10m"
  memory   = "32Mi"
  ports    = { http = 80 }
  health   = { http = "/", interval = "500ms", timeout = "10s" }
}
`)
	m.apply(t)

	on := map[string]bool{}
	for _, p := range c.pods(t, "late") {
		on[p.Spec.Node] = on[p.Spec.Node] || p.Status.Ready
	}

	if len(on) != 3 || !on["w3"] {
		t.Errorf("ready pods are on %v, want on all three nodes", on)
	}

	testkit.EventuallyNoError(t, "the image is listed on all three nodes", func() error {
		if on := loaded(); !slices.Equal(on, []string{"w1", "w2", "w3"}) {
			return fmt.Errorf("got %v", on)
		}

		return nil
	})
	m.must(t, "destroy", "-auto-approve", "-no-color")
}
