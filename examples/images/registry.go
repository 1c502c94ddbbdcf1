package main

import (
	"fmt"
	"os"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// buildFromRegistry builds the images of a recipe by adding its files to the program's official image.
func buildFromRegistry(out, image string, program recipe) error {
	ref, err := name.ParseReference(program.official)
	if err != nil {
		return err
	}

	base, err := remote.Image(ref, remote.WithPlatform(v1.Platform{OS: "linux", Architecture: *architecture}))
	if err != nil {
		return fmt.Errorf("pull %s: %w", program.official, err)
	}

	root, err := os.MkdirTemp("", "rootfs-*")
	if err != nil {
		return err
	}
	defer os.RemoveAll(root)

	return writeTags(out, image, program, base, root)
}
