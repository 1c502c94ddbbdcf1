//go:build linux && !short

package containerd_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	goruntime "runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

// entry is a file of a layer.
type entry struct {
	tar.Header

	content string
}

func regular(name, content string) entry {
	return entry{tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o755, Size: int64(len(content))}, content}
}

func symlink(name, target string) entry {
	return entry{Header: tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: target}}
}

func fifo(name string) entry {
	return entry{Header: tar.Header{Name: name, Typeflag: tar.TypeFifo, Mode: 0o644}}
}

// importImage imports the toolbox with a user and a further layer for each entry, and returns its reference.
func (p *pod) importImage(user string, entries ...entry) string {
	p.t.Helper()

	must := func(err error) {
		p.t.Helper()

		if err != nil {
			p.t.Fatal(err)
		}
	}

	image, err := toolbox(func(c *v1.Config) { c.User = user })
	must(err)

	for _, e := range entries {
		var files bytes.Buffer

		w := tar.NewWriter(&files)
		must(w.WriteHeader(&e.Header))
		_, err := io.WriteString(w, e.content)
		must(errors.Join(err, w.Close()))

		image, err = mutate.AppendLayers(image, static.NewLayer(files.Bytes(), types.OCIUncompressedLayer))
		must(err)
	}

	digest, err := image.Digest()
	must(err)

	name := "crafted:" + digest.Hex[:12]
	archive, err := archiveImage(name, image)
	must(err)

	_, err = runtimetest.Load(p.t.Context(), p.m.runtime, archive)
	must(err)
	p.t.Cleanup(func() { must(p.m.runtime.RemoveImage(context.Background(), name)) })

	return name
}

// With containerd's image store, docker save writes the whole index of an image, but only the platforms that it has.
// Nodes send each other the same.
func TestArchiveMayLackOtherPlatforms(t *testing.T) {
	const name = "platforms:1"

	store := newPod(t).m.runtime

	image, err := toolbox(func(*v1.Config) {})
	must(t, err)

	absent, err := empty.Image.Digest()
	must(t, err)

	// A node can also run the platforms of 32 bits.
	var index v1.ImageIndex = empty.Index
	for arch, image := range map[string]v1.Image{goruntime.GOARCH: image, "386": empty.Image, "arm": empty.Image} {
		platform := v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: platform})
	}

	archive, err := archiveLayout(func(l layout.Path) error {
		return errors.Join(l.AppendIndex(index, withName(name)), l.RemoveBlob(absent))
	})
	must(t, err)

	imported, err := runtimetest.Load(t.Context(), store, archive)
	must(t, err)

	var sent bytes.Buffer

	must(t, errors.Join(store.Export(t.Context(), name, nil, &sent), store.RemoveImage(t.Context(), name)))

	_, err = store.Receive(t.Context(), runtime.Transfer{Reference: name, Digest: imported.Digest}, &sent)
	must(t, errors.Join(err, store.RemoveImage(t.Context(), name)))
}

// checkRefusal requires that a container cannot be created, with a cause for the user.
func (p *pod) checkRefusal(c runtime.Container, want string) {
	p.t.Helper()

	err := p.m.runtime.Create(p.t.Context(), c)
	if !errors.Is(err, runtime.ErrCannotStart) || !strings.Contains(err.Error(), want) {
		p.t.Errorf("got %v, want %v with %q", err, runtime.ErrCannotStart, want)
	}
}

func TestHostileImagesAreRefused(t *testing.T) {
	p := newPod(t)
	volume := t.TempDir()

	if err := os.Symlink("../dev", filepath.Join(volume, "cache")); err != nil {
		t.Fatal(err)
	}

	c := p.container("main", "id")
	c.Mounts = []runtime.Mount{{Source: volume, Target: "/data"}, {Source: t.TempDir(), Target: "/data/cache"}}
	p.checkRefusal(c, `/data/cache: leads to "/dev"`)

	c.Mounts = nil
	c.Image = p.importImage("", symlink("sys", volume))
	p.checkRefusal(c, "/sys is a link")

	c.Image = p.importImage("", symlink("etc/passwd", "../pipe"), fifo("pipe"))
	p.checkRefusal(c, "/etc/passwd: must be a regular file")

	c.Image = p.importImage("app", regular("etc/passwd", "app:x:4294967296:7::/:\n")) // 0 in 32 bits
	c.Security.ForbidsRoot = true
	p.checkRefusal(c, "is not in the image's /etc/passwd")

	c.Image = p.importImage("app", regular("etc/passwd", "app:x:0:7::/:\n"))
	p.checkRefusal(c, "allow.root")

	c.Security.User = "1:2:3"
	p.checkRefusal(c, "invalid USER value")

	c.Security = runtime.Security{}
	c.Image = p.importImage("", regular("etc/passwd", "root:x:0:0::/a\x00b:\n"))

	if err := p.m.runtime.Create(p.t.Context(), c); err != nil {
		t.Fatal(err)
	}

	if _, err := p.m.runtime.Start(p.t.Context(), c.ID); !errors.Is(err, runtime.ErrCannotStart) {
		t.Errorf("a home directory with a null byte: got %v, want %v", err, runtime.ErrCannotStart)
	}
}

// The check sees the same files as the container: not those that a later layer has deleted.
func TestDeletedFilesOfAnImageAreIgnored(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "id", "env=HOME")
	c.Mounts = []runtime.Mount{{Source: os.Args[0], Target: "/pipe", ReadOnly: true}} // runc must not open it
	c.Image = p.importImage("app",
		fifo("pipe"),
		symlink("proc", "/etc"), regular(".wh.proc", ""),
		fifo("etc/group"), regular("etc/.wh..wh..opq", ""),
		regular("etc/passwd", "app:x:7:8::/home/app:\n"))

	if got, want := p.run(c), "7:8\n/home/app\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Neither device files nor capabilities of files give a container more than its spec.
func TestSpecialFilesOfAnImageHaveNoEffect(t *testing.T) {
	p := newPod(t)

	program, err := os.ReadFile(filepath.Join(pool.dir, "toolbox"))
	if err != nil {
		t.Fatal(err)
	}

	// cap_setuid,cap_net_raw=ep in the format of capabilities(7). Debian's ping has the second one.
	capable := regular("capable", string(program))
	capable.PAXRecords = map[string]string{
		"SCHILY.xattr.security.capability": "\x01\x00\x00\x02\x80\x20" + strings.Repeat("\x00", 14),
	}
	device := entry{Header: tar.Header{Name: "zero", Typeflag: tar.TypeChar, Mode: 0o666, Devmajor: 1, Devminor: 5}}

	volume := t.TempDir()
	if err := unix.Mknod(filepath.Join(volume, "zero"), unix.S_IFCHR, int(unix.Mkdev(1, 5))); err != nil {
		t.Fatal(err)
	}

	if err := errors.Join(os.Chmod(volume, 0o755), os.Chmod(filepath.Join(volume, "zero"), 0o666)); err != nil {
		t.Fatal(err)
	}

	c := p.container("main", "rights", "open=/zero", "open=/data/zero")
	c.Image = p.importImage("7", capable, device)
	c.Command = []string{"/capable"}
	c.Mounts = []runtime.Mount{{Source: volume, Target: "/data", ReadOnly: true}}

	want := "0 0 1 2\nopen /zero: permission denied\nopen /data/zero: permission denied\n"
	if got := p.run(c); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A container cannot block its health checks and other commands in runc.
func TestCommandsDoNotOpenFilesOfTheContainer(t *testing.T) {
	p := newPod(t)
	etc := t.TempDir()
	c := p.container("main", "forever")
	c.Mounts = []runtime.Mount{{Source: etc, Target: "/etc"}}
	p.start(c)

	if err := unix.Mkfifo(filepath.Join(etc, "passwd"), 0o644); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	var out bytes.Buffer

	_, err := p.m.runtime.Exec(ctx, c.ID, []string{"/toolbox", "env=HOME"}, false, runtime.ExecIO{Stdout: &out})
	if err != nil || out.String() != "/\n" {
		t.Errorf("got %q (%v), want the home directory /", &out, err)
	}
}
