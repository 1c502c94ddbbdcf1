// Command images builds the example images from Debian packages: nginx in two versions with
// different pages, PostgreSQL, apt, gunicorn with uWSGI, and the JavaScript runtime Bun from
// its npm package.
//
//	go run ./examples/images -out .cache/images nginx postgres bun apt
//
// It needs apt-get and dpkg-deb, and npm for Bun, but neither root nor an image registry. It
// extracts the packages without running their scripts. The result is cached, and the same packages
// always give an identical image.
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// recipe describes how to build the images of a program.
type recipe struct {
	owner       string // on Docker Hub; empty for official images
	packages    []string
	postInstall func(root string) error // does the work of the packages' scripts
	tags        []string
	applyTag    func(root, tag string) error // applies the differences of a tag; may be nil
	config      v1.Config
}

var recipes = map[string]recipe{"nginx": nginx, "postgres": postgres, "bun": bun, "apt": apt, "wsgi": wsgi}

func main() {
	out := flag.String("out", ".cache/images", "directory for the images and the downloaded packages")
	flag.Parse()

	for _, name := range flag.Args() {
		if err := buildImages(*out, name); err != nil {
			fmt.Fprintf(os.Stderr, "images: %s: %s\n", name, err)
			os.Exit(1)
		}
	}
}

// buildImages builds the images of the recipe with this name, unless they exist.
func buildImages(out, name string) error {
	program, ok := recipes[name]
	if !ok {
		return errors.New("unknown image: use nginx, postgres, bun, apt or wsgi")
	}

	isMissing := func(tag string) bool {
		_, err := os.Stat(archivePath(out, name, tag))
		return err != nil
	}

	if !slices.ContainsFunc(program.tags, isMissing) {
		fmt.Printf("images: %s exists; delete %s to build it again\n", name, out)
		return nil
	}

	root, err := os.MkdirTemp("", "rootfs-*")
	if err != nil {
		return err
	}
	defer os.RemoveAll(root)

	fmt.Println("images: downloading the Debian packages for", name)

	packages := append(program.packages, "bash", "busybox-static")
	if err := unpack(filepath.Join(out, "debs"), root, packages...); err != nil {
		return err
	}

	if err := completeRoot(root); err != nil {
		return err
	}

	if err := program.postInstall(root); err != nil {
		return err
	}

	for _, tag := range program.tags {
		if program.applyTag != nil {
			if err := program.applyTag(root, tag); err != nil {
				return err
			}
		}

		ref := "docker.io/" + cmp.Or(program.owner, "library") + "/" + name + ":" + tag
		if err := writeImage(root, ref, archivePath(out, name, tag), program.config); err != nil {
			return fmt.Errorf("%s: %w", tag, err)
		}

		fmt.Println("images: built", archivePath(out, name, tag))
	}

	return nil
}

func archivePath(out, name, tag string) string { return filepath.Join(out, name+"-"+tag+".tar") }
