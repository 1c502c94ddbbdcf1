// Command images builds the example images from Debian packages: nginx in two versions with
// different pages, PostgreSQL alone and with Patroni, Redis and its exporter, RabbitMQ, etcd, apt, gunicorn with uWSGI
// or Django, and node-postgres. The JavaScript runtime Bun, Socket.IO and esbuild come from their npm packages.
//
//	go run ./examples/images -out .cache/images nginx postgres bun apt
//
// It needs apt-get and dpkg-deb, and npm for those, but neither root nor an image registry. It
// extracts the packages without running their scripts. The result is cached, and the same packages
// always give an identical image. On other systems, nginx comes from its official image.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
)

// recipe describes how to build the images of a program.
type recipe struct {
	owner       string // on Docker Hub; empty for official images
	suite       string // of Debian; empty for that of the machine
	packages    []string
	executable  string                  // a file that the packages must contain; may be empty
	official    string                  // the image to use if the packages are not available; may be empty
	sources     string                  // a directory that postInstall copies, so a change needs a new image; may be empty
	postInstall func(root string) error // does the work of the packages' scripts; may be nil
	tags        []string
	applyTag    func(root, tag string) error // applies the differences of a tag; may be nil
	config      v1.Config
}

var recipes = map[string]recipe{
	"nginx": nginx, "postgres": postgres, "bun": bun, "apt": apt, "wsgi": wsgi, "etcd": etcd,
	"redis": redis, "rabbitmq": rabbitmq, "postgres-ha": postgresHA, "django": django, "node-postgres": nodePostgres,
	"redis-exporter": redisExporter, "socketio": socketIO, "next-postgres": nextPostgres,
}

var architecture = flag.String("arch", runtime.GOARCH,
	"CPU architecture of the images; another one than this machine's needs its package lists, and qemu-user")

func main() {
	out := flag.String("out", ".cache/images", "directory for the images and the downloaded packages")
	flag.Parse()

	for _, name := range flag.Args() {
		program, ok := recipes[name]
		if !ok {
			known := strings.Join(slices.Sorted(maps.Keys(recipes)), ", ")
			fmt.Fprintf(os.Stderr, "images: unknown image %s: use one of %s\n", name, known)
			os.Exit(2)
		}

		if err := buildImages(*out, name, program); err != nil {
			fmt.Fprintf(os.Stderr, "images: %s: %s\n", name, err)
			os.Exit(1)
		}
	}
}

// buildImages builds the images of a recipe, unless they exist.
func buildImages(out, name string, program recipe) error {
	sources, _ := os.ReadDir(program.sources) // postInstall reports an error

	isMissing := func(tag string) bool {
		archive, err := os.Stat(archivePath(out, name, tag))

		return err != nil || slices.ContainsFunc(sources, func(source os.DirEntry) bool {
			info, err := source.Info()
			return err != nil || info.ModTime().After(archive.ModTime())
		})
	}

	if !slices.ContainsFunc(program.tags, isMissing) {
		fmt.Printf("images: %s exists; delete %s to build it again\n", name, out)
		return nil
	}

	err := buildFromPackages(out, name, program)
	if err == nil || program.official == "" {
		return err
	}

	fmt.Printf("images: pulling %s, because Debian's packages are not available: %s\n", program.official, err)

	return buildFromRegistry(out, name, program)
}

func buildFromPackages(out, name string, program recipe) error {
	root, err := os.MkdirTemp("", "rootfs-*")
	if err != nil {
		return err
	}
	defer os.RemoveAll(root)

	fmt.Println("images: downloading the Debian packages for", name)

	// Every image gets bash for scripts, and busybox for the usual tools that its packages lack.
	files, err := fetch(filepath.Join(out, "debs"), program.suite, append(program.packages, "bash", "busybox-static"))
	if err != nil {
		return err
	}

	if err := unpack(root, files); err != nil {
		return err
	}

	if !exists(filepath.Join(root, program.executable)) {
		return fmt.Errorf("the packages of this system lack /%s", program.executable)
	}

	if err := completeRoot(root); err != nil {
		return err
	}

	return writeTags(out, name, program, empty.Image, root)
}

// writeTags writes an image for each tag of a recipe: base, and the files in root as a further layer.
func writeTags(out, name string, program recipe, base v1.Image, root string) error {
	if program.postInstall != nil {
		if err := program.postInstall(root); err != nil {
			return err
		}
	}

	for _, tag := range program.tags {
		if program.applyTag != nil {
			if err := program.applyTag(root, tag); err != nil {
				return err
			}
		}

		ref := "docker.io/" + cmp.Or(program.owner, "library") + "/" + name + ":" + tag
		if err := writeImage(base, root, ref, archivePath(out, name, tag), program.config); err != nil {
			return fmt.Errorf("%s: %w", tag, err)
		}

		fmt.Println("images: built", archivePath(out, name, tag))
	}

	return nil
}

func archivePath(out, name, tag string) string { return filepath.Join(out, name+"-"+tag+".tar") }
