//go:build long && linux

package main

import (
	"cmp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMixedArchitectures follows the guide Quick start on an arm64 machine, and then adds an amd64 machine.
func TestMixedArchitectures(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("ssh", "terraform", "curl"))

	l := newLab(t, "mixed", &machine{arch: "arm64", system: "bookworm"}, &machine{arch: "amd64", system: "bookworm"})

	runInOrder(t, []subtest{
		{"five commands", l.testFiveCommands},
		{"other architecture joins", l.testOtherArchitectureJoins},
		{"pods follow their images", l.testPodsFollowImages},
		{"pods talk across", l.testPodsTalkAcross},
		{"volume moves across", l.testVolumeMovesAcross},
	})
}

func (l *lab) testOtherArchitectureJoins(t *testing.T) {
	l.must(t, readGuide(t, "Add a machine"), "is ready")
	l.must(t, "clusterd describe node/m1", "linux/arm64")
	l.must(t, "clusterd describe node/m2", "linux/amd64")
}

// No app has a placement. web:latest is the image of the quick start, and so only for arm64.
const imagesConfig = `
resource "clusterd_app" "only" {
  for_each = { arm64 = "web", amd64 = "nginx:1.0" }

  name     = "only-${each.key}"
  image    = each.value
  replicas = 2
  ports    = { http = 80 }
}

resource "clusterd_service" "only" {
  for_each = clusterd_app.only

  name  = each.value.name
  app   = each.value.name
  ports = { http = { port = 80 } }
}

resource "clusterd_app" "both" {
  name     = "both"
  image    = "both:1"
  per_node = true
}
`

func (l *lab) testPodsFollowImages(t *testing.T) {
	l.writeImageForBoth(t, "home/both")
	l.write(t, "home/images.tf", imagesConfig)
	l.must(t, "tar -cf both.tar -C both .; clusterd image load both.tar "+l.m2.imageArchive("nginx-1.0"))
	l.must(t, "terraform apply")

	for app, want := range map[string]string{"only-arm64": "m1 m1", "only-amd64": "m2 m2", "both": "m1 m2"} {
		nodes := l.must(t, "clusterd get pods -o wide | grep ^"+app+"- | grep -owE 'm[12]' | sort | xargs")
		if got := strings.TrimSpace(nodes); got != want {
			t.Errorf("got the pods of %s on %q, want %q", app, got, want)
		}
	}
}

// writeImageForBoth writes the image both:1 as an OCI layout. It is nginx for the architectures of both machines.
func (l *lab) writeImageForBoth(t *testing.T, name string) {
	var both v1.ImageIndex = empty.Index

	for _, m := range []*machine{l.m1, l.m2} {
		both = mutate.AppendManifests(both, mutate.IndexAddendum{
			Add:        readImage(t, m.imageArchive("nginx-1.0")),
			Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: m.arch}},
		})
	}

	dir, err := layout.Write(l.path(name), empty.Index)
	named := layout.WithAnnotations(map[string]string{"io.containerd.image.name": "docker.io/library/both:1"})

	if err := cmp.Or(err, dir.AppendIndex(both, named)); err != nil {
		t.Fatal(err)
	}
}

func (l *lab) testPodsTalkAcross(t *testing.T) {
	l.await(t, "clusterd exec app/only-amd64 -- wget -qO- http://only-arm64/ | grep '"+page+"'")
	l.await(t, "clusterd exec app/only-arm64 -- wget -qO- http://only-amd64/ | grep "+answer)

	// The edge on the amd64 machine forwards to the pod on the other one.
	l.await(t, strings.ReplaceAll(fetchPage, l.m1.address(), l.m2.address()))
}

// Each start of the app appends the name of its CPU to a file.
const volumeConfig = `
resource "clusterd_volume" "cpus" {
  name = "cpus"
  size = "32Mi"
  node = "NODE"
}

resource "clusterd_app" "cpus" {
  name    = "cpus"
  image   = "both:1"
  command = ["sh", "-c", "uname -m >>/data/cpus; trap exit TERM; sleep infinity & wait"]
  mounts  = { "/data" = { volume = clusterd_volume.cpus.name } }
}
`

func (l *lab) testVolumeMovesAcross(t *testing.T) {
	// A move that is interrupted starts the app on its source again, which repeats a line.
	const readFile = "clusterd exec app/cpus -- cat /data/cpus | uniq | xargs | grep -x "

	l.write(t, "home/volume.tf", strings.ReplaceAll(volumeConfig, "NODE", "m1"))
	l.must(t, "terraform apply")
	l.await(t, readFile+"aarch64")

	l.write(t, "home/volume.tf", strings.ReplaceAll(volumeConfig, "NODE", "m2"))
	l.must(t, "terraform apply")
	l.await(t, readFile+"'aarch64 x86_64'")
	l.await(t, "clusterd status")
}
