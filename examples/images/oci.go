package main

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// writeImage writes base with the layer root as an image called ref to an OCI layout tar at path.
func writeImage(base v1.Image, root, ref, path string, config v1.Config) error {
	rootfs, err := os.CreateTemp("", "layer-*")
	if err != nil {
		return err
	}
	defer os.Remove(rootfs.Name())

	if err := errors.Join(pack(root, rootfs), rootfs.Close()); err != nil {
		return err
	}

	layer, err := tarball.LayerFromFile(rootfs.Name(), tarball.WithMediaType(types.OCILayer),
		tarball.WithCompressedCaching)
	if err != nil {
		return err
	}

	img, err := newImage(base, layer, config)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "oci-*")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	index, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}

	names := layout.WithAnnotations(map[string]string{
		"io.containerd.image.name":          ref,
		"org.opencontainers.image.ref.name": ref,
	})
	if err := index.AppendImage(img, names); err != nil {
		return err
	}

	return writeArchive(dir, path)
}

// writeArchive replaces the file at path with a tar of dir.
func writeArchive(dir, path string) error {
	archive, err := atomicfile.Create(path)
	if err != nil {
		return err
	}
	defer archive.Discard()

	// Root may build the images for other users.
	if err := archive.Chmod(0o644); err != nil {
		return err
	}

	if err := pack(dir, archive); err != nil {
		return err
	}

	return archive.Commit()
}

// newImage returns base with one more layer, and another configuration.
func newImage(base v1.Image, layer v1.Layer, config v1.Config) (v1.Image, error) {
	img := mutate.ConfigMediaType(mutate.MediaType(base, types.OCIManifestSchema1), types.OCIConfigJSON)

	img, err := mutate.AppendLayers(img, layer)
	if err != nil {
		return nil, err
	}

	f, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}

	f = f.DeepCopy()
	f.OS = "linux"
	f.Architecture = *architecture
	f.Config = config

	return mutate.ConfigFile(img, f)
}

// pack writes the tree below dir as a reproducible tar: sorted, without times, and owned by root.
func pack(dir string, w io.Writer) error {
	out := tar.NewWriter(w)
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}

		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}

		return packEntry(out, path, name, d)
	})

	return errors.Join(err, out.Close())
}

// packEntry writes the file, directory or link at path to a tar, under the given name.
func packEntry(out *tar.Writer, path, name string, entry fs.DirEntry) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}

	target := ""
	if info.Mode()&fs.ModeSymlink != 0 {
		if target, err = os.Readlink(path); err != nil {
			return err
		}
	}

	header, err := tar.FileInfoHeader(info, target)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	clean := tar.Header{
		Typeflag: header.Typeflag,
		Name:     filepath.ToSlash(name),
		Linkname: target,
		Mode:     header.Mode,
		Size:     header.Size,
		ModTime:  time.Unix(0, 0),
	}

	if info.IsDir() {
		clean.Name += "/"
	}

	if err := out.WriteHeader(&clean); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	if !info.Mode().IsRegular() {
		return nil
	}

	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	_, err = out.Write(content)

	return err
}
