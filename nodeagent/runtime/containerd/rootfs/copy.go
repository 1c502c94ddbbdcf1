//go:build linux

package rootfs

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// copyChunk is how many bytes are copied between two reports of the progress.
const copyChunk = 16 << 20

// CopyDir copies order.Dir of the image to order.Into on the node, as runtime.Images.CopyFiles describes.
func (v *View) CopyDir(ctx context.Context, order runtime.FileCopy) error {
	dir, err := v.resolve(order.Dir)
	if err != nil {
		return explain(order.Dir, err)
	}

	// The places of a path are its files in the layers, the top one first. Without any, the path does not exist.
	if len(dir.places) == 0 {
		return runtime.ErrNoDirectory
	}

	if !dir.is(unix.S_IFDIR) {
		return &runtime.SettingError{
			Field:   order.Dir,
			Message: "from_image is set, but the image has a file there",
			Advice:  "remove from_image, or mount the volume where the image has its files",
		}
	}

	c := &copier{view: v, report: order.Progress}

	// No retry helps if the image's directories are nested too deeply, so explain makes that a runtime.SettingError.
	err = c.copyEntries(ctx, dir, order.Into)
	if errors.Is(err, unix.ENAMETOOLONG) {
		return explain(order.Dir, err)
	}

	if err != nil {
		return err
	}

	return setAttributes(order.Into, dir)
}

// copier writes by path. That is safe because nobody else can write to the target, and because it enters only
// directories that it has just created. The limit on the length of paths bounds its depth.
type copier struct {
	view   *View
	report func(runtime.DiskUsage)
	copied runtime.DiskUsage
}

func (c *copier) copyEntries(ctx context.Context, dir file, into string) error {
	names, err := listNames(dir)
	if err != nil {
		return err
	}

	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return err
		}

		f, err := c.view.lookUp(dir, name)
		if err != nil {
			return err
		}

		if err := c.copyEntry(ctx, f, filepath.Join(into, name)); err != nil {
			return err
		}
	}

	return nil
}

// listNames returns the names that any layer has in a directory, including those that a higher layer has removed.
func listNames(dir file) (names []string, err error) {
	for _, p := range dir.places {
		opened, _, err := p.openAs(unix.S_IFDIR)
		if err != nil {
			return nil, err
		}

		more, err := opened.Readdirnames(0)
		opened.Close()

		if err != nil {
			return nil, err
		}

		names = append(names, more...)
	}

	slices.Sort(names)

	return slices.Compact(names), nil
}

func (c *copier) copyEntry(ctx context.Context, f file, target string) (err error) {
	switch {
	case f.is(unix.S_IFDIR):
		if err = os.Mkdir(target, 0o700); err == nil {
			err = c.copyEntries(ctx, f, target)
		}
	case f.is(unix.S_IFREG):
		err = c.copyContent(ctx, f, target)
	case f.is(unix.S_IFLNK):
		err = os.Symlink(f.link, target)
	default:
		return nil // a special file, or one that a higher layer has removed
	}

	if err != nil {
		return err
	}

	c.copied.Files++
	c.report(c.copied)

	return setAttributes(target, f)
}

func (c *copier) copyContent(ctx context.Context, f file, target string) (err error) {
	from, _, err := f.places[0].openAs(unix.S_IFREG)
	if err != nil {
		return err
	}
	defer from.Close()

	to, err := os.OpenFile(target, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	defer func() { err = errors.Join(err, to.Close()) }()

	for ctx.Err() == nil {
		n, err := io.CopyN(to, from, copyChunk)
		c.copied.Bytes += n

		if errors.Is(err, io.EOF) {
			return nil
		}

		if err != nil {
			return err
		}

		c.report(c.copied)
	}

	return ctx.Err()
}

// setAttributes gives a copy the owner, the mode and the time of its original. It follows no link.
// The owner comes first, because chown clears the setuid and setgid bits.
func setAttributes(target string, f file) error {
	if err := os.Lchown(target, int(f.stat.Uid), int(f.stat.Gid)); err != nil {
		return err
	}

	// Chmod would follow the link, which may point to any file of the node.
	if !f.is(unix.S_IFLNK) {
		if err := unix.Chmod(target, f.stat.Mode&^unix.S_IFMT); err != nil {
			return err
		}
	}

	return unix.UtimesNanoAt(unix.AT_FDCWD, target, []unix.Timespec{f.stat.Mtim, f.stat.Mtim}, unix.AT_SYMLINK_NOFOLLOW)
}
