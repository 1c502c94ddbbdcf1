// Command images builds the example images from Debian packages: nginx in two versions with
// different pages, PostgreSQL, and the JavaScript runtime Bun from its npm package.
//
//	go run ./examples/images -out .cache/images nginx postgres bun
//
// It needs apt-get and dpkg-deb, and npm for Bun, but neither root nor an image registry. It
// extracts the packages without running their scripts. The result is cached, and the same packages
// always give an identical image.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// recipe describes how to build the images of a program.
type recipe struct {
	owner       string // on Docker Hub; empty for official images
	packages    []string
	postInstall func(root string) error // does the work of the packages' scripts
	tags        []string
	change      func(root, tag string) error // applies the differences of a tag; may be nil
	config      v1.Config
}

var recipes = map[string]recipe{"nginx": nginx, "postgres": postgres, "bun": bun}

func main() {
	out := flag.String("out", ".cache/images", "directory for the images and the downloaded packages")
	flag.Parse()

	for _, name := range flag.Args() {
		r, ok := recipes[name]
		err := fmt.Errorf("unknown image: use nginx, postgres or bun")
		if ok {
			err = r.build(*out, name)
		}

		if err != nil {
			fmt.Fprintf(os.Stderr, "images: %s: %s\n", name, err)
			os.Exit(1)
		}
	}
}

// build builds the images of a recipe, unless they exist.
func (r recipe) build(out, name string) error {
	missing := false
	for _, tag := range r.tags {
		_, err := os.Stat(tarOf(out, name, tag))
		missing = missing || err != nil
	}

	if !missing {
		fmt.Printf("images: %s exists; delete %s to build it again\n", name, out)
		return nil
	}

	root, err := os.MkdirTemp("", "rootfs-*")
	if err != nil {
		return err
	}
	defer os.RemoveAll(root)
	fmt.Println("images: downloading the Debian packages for", name)

	if err := unpack(filepath.Join(out, "debs"), root, append(r.packages, "bash", "busybox-static")...); err != nil {
		return err
	}

	if err := completeRoot(root); err != nil {
		return err
	}

	if err := r.postInstall(root); err != nil {
		return err
	}

	for _, tag := range r.tags {
		if r.change != nil {
			if err := r.change(root, tag); err != nil {
				return err
			}
		}

		err := writeImage(
			root, "docker.io/"+cmp.Or(r.owner, "library")+"/"+name+":"+tag, tarOf(out, name, tag), r.config,
		)
		if err != nil {
			return fmt.Errorf("%s: %w", tag, err)
		}

		fmt.Println("images: built", tarOf(out, name, tag))
	}

	return nil
}

func tarOf(out, name, tag string) string { return filepath.Join(out, name+"-"+tag+".tar") }
