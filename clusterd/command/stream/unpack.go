package stream

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"unicode"
)

const (
	// maxPathBytes is PATH_MAX of Linux. No container has a longer name or link.
	maxPathBytes = 4096
	// maxLinkBytes limits the memory for the links that wait for the end of an archive.
	maxLinkBytes = 64 << 20
)

// unpacker writes an archive from a container to a local file or directory, the target. The
// container chooses every byte of the archive.
//
// Invariants:
//   - Nothing outside the target changes. No file is written through a symbolic link or a hard link.
//   - No link that it leaves behind leads out of the target.
//   - It creates no devices or FIFOs, and sets no owners and no setuid bits.
type unpacker struct {
	archive *tar.Reader
	base    string    // name of the file or directory in the archive
	notes   io.Writer // gets a line for each entry that is skipped

	root      *os.Root // the target, if it is a directory
	links     []symlink
	linkBytes int
	missing   int // regular files that were skipped
}

// symlink is a symbolic link in the target. Both paths have slashes.
type symlink struct{ name, to string }

// unpack writes the archive to the target, which is name in the directory parent.
func (u *unpacker) unpack(parent *os.Root, name string) error {
	first, err := u.archive.Next()
	if errors.Is(err, io.EOF) {
		return errors.New("the container sent an empty archive")
	}

	if err != nil {
		return err
	}

	if path.Clean(first.Name) != u.base {
		return newUnexpectedError(first)
	}

	if info, err := parent.Lstat(name); err == nil && info.Mode().Type() == fs.ModeSymlink {
		return fmt.Errorf("the target %s is a link: remove it, or choose another target", name)
	}

	switch first.Typeflag {
	case tar.TypeDir:
		return u.unpackDirectory(parent, name, first)
	case tar.TypeReg, tar.TypeGNUSparse:
		return u.unpackSingleFile(parent, name, first)
	case tar.TypeSymlink:
		return fmt.Errorf("%s is a link to %.200q in the container: copy that path instead", u.base, first.Linkname)
	}

	return fmt.Errorf("%s is neither a file nor a directory in the container", u.base)
}

func newUnexpectedError(h *tar.Header) error {
	return fmt.Errorf("the container sent the unexpected file %.200q", h.Name)
}

// unpackSingleFile writes the only entry of the archive.
func (u *unpacker) unpackSingleFile(parent *os.Root, name string, h *tar.Header) error {
	if err := u.writeFile(parent, name, h); err != nil {
		return err
	}

	next, err := u.archive.Next()
	if errors.Is(err, io.EOF) {
		return nil
	}

	if err != nil {
		return err
	}

	return newUnexpectedError(next)
}

// unpackDirectory creates the target, and writes the remaining entries into it.
func (u *unpacker) unpackDirectory(parent *os.Root, name string, top *tar.Header) (err error) {
	if err := makeDirectory(parent, name, top.FileInfo().Mode()); err != nil {
		return err
	}

	u.root, err = parent.OpenRoot(name)
	if err != nil {
		return err
	}
	defer u.root.Close()

	for {
		h, err := u.archive.Next()
		if errors.Is(err, io.EOF) {
			return cmp.Or(u.createLinks(), u.checkComplete())
		}

		if err != nil {
			return err
		}

		if err := u.unpackEntry(h); err != nil {
			return err
		}
	}
}

// checkComplete returns an error if the copy lacks data, so that a script does not go on to delete the original.
func (u *unpacker) checkComplete() error {
	if u.missing > 0 {
		return fmt.Errorf("the copy is incomplete: it lacks %d of the files; rename them in the container, "+
			"or pack them there with tar", u.missing)
	}

	return nil
}

// unpackEntry writes one entry below the target, or keeps it for createLinks.
func (u *unpacker) unpackEntry(h *tar.Header) error {
	name, isBelow := u.cutBase(h.Name)
	if !isBelow {
		return newUnexpectedError(h)
	}

	if !isSafeName(name) {
		if h.Typeflag == tar.TypeReg || h.Typeflag == tar.TypeGNUSparse || h.Typeflag == tar.TypeLink {
			u.missing++
		}

		u.reportSkipped(name, "its name has a control character, or is not valid on this machine")

		return nil
	}

	if err := u.makeParents(name); err != nil {
		return err
	}

	switch h.Typeflag {
	case tar.TypeDir:
		return makeDirectory(u.root, name, h.FileInfo().Mode())
	case tar.TypeReg, tar.TypeGNUSparse:
		return u.writeFile(u.root, name, h)
	case tar.TypeLink:
		return u.createHardLink(name, h.Linkname)
	case tar.TypeSymlink:
		return u.deferLink(symlink{name: name, to: h.Linkname})
	}

	u.reportSkipped(name, "it is not a file, a directory or a link")

	return nil
}

// cutBase returns the path of an entry within the target.
func (u *unpacker) cutBase(entry string) (name string, isBelow bool) {
	return strings.CutPrefix(path.Clean(entry), u.base+"/")
}

// isSafeName reports whether a path with slashes names a file below a directory, and is safe to
// print. On Windows that excludes backslashes, drives, and devices such as NUL.
func isSafeName(name string) bool {
	if len(name) > maxPathBytes || strings.ContainsFunc(name, unicode.IsControl) {
		return false
	}

	// Names on Unix are bytes, such as Latin-1 from an old archive, but Localize accepts only UTF-8.
	if runtime.GOOS != "windows" {
		name = strings.ToValidUTF8(name, "_")
	}

	_, err := filepath.Localize(name)

	return err == nil
}

func (u *unpacker) reportSkipped(name, reason string) {
	fmt.Fprintf(u.notes, "Warning: skipped %.200q: %s\n", u.base+"/"+name, reason)
}

func (u *unpacker) reportSkippedLink(name, to string) {
	u.reportSkipped(name, fmt.Sprintf("its link to %.200q may lead out of the copy", to))
}

// makeParents makes sure that all parents of name are directories, and not links to directories.
func (u *unpacker) makeParents(name string) error {
	for i, c := range name {
		if c != '/' {
			continue
		}

		if err := makeDirectory(u.root, name[:i], 0o755); err != nil {
			return err
		}
	}

	return nil
}

// makeDirectory creates a directory unless it exists.
func makeDirectory(root *os.Root, name string, mode fs.FileMode) error {
	info, err := root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		// A directory that is read-only in the container must still take its files.
		return root.Mkdir(name, mode.Perm()|0o700)
	}

	if err == nil && !info.IsDir() {
		return newTypeError(root, name)
	}

	return err
}

// removeFile removes a file or a link, if there is one.
func removeFile(root *os.Root, name string) error {
	info, err := root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	if err != nil {
		return err
	}

	if !info.Mode().IsRegular() && info.Mode().Type() != fs.ModeSymlink {
		return newTypeError(root, name)
	}

	return root.Remove(name)
}

func newTypeError(root *os.Root, name string) error {
	return fmt.Errorf("%s exists, and has another type than in the container: remove it, or choose another target",
		filepath.Join(root.Name(), name))
}

// writeFile writes the current entry to a new file: an existing one may have a second name outside
// the target. A file that it replaces keeps its permissions.
func (u *unpacker) writeFile(root *os.Root, name string, h *tar.Header) error {
	mode := h.FileInfo().Mode()
	if info, err := root.Lstat(name); err == nil && info.Mode().IsRegular() {
		mode = info.Mode()
	}

	if err := removeFile(root, name); err != nil {
		return err
	}

	f, err := root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode.Perm())
	if err != nil {
		return err
	}

	_, err = io.Copy(f, u.archive)

	return errors.Join(err, f.Close())
}

// createHardLink gives a second name to a regular file in the target.
func (u *unpacker) createHardLink(name, entry string) error {
	original, isBelow := u.cutBase(entry)

	info, err := u.root.Lstat(original)
	if !isBelow || err != nil || !info.Mode().IsRegular() {
		u.reportSkipped(name, fmt.Sprintf("it is a hard link to %.200q, which is not a file of the copy", entry))
		return nil
	}

	// For a link to itself, the removal below would delete the only copy.
	if existing, err := u.root.Lstat(name); err == nil && os.SameFile(info, existing) {
		return nil
	}

	if err := removeFile(u.root, name); err != nil {
		return err
	}

	return u.root.Link(original, name)
}

// deferLink keeps a link for createLinks, unless it may lead out of the target.
func (u *unpacker) deferLink(link symlink) error {
	if !link.isLocal() {
		u.reportSkippedLink(link.name, link.to)
		return nil
	}

	u.linkBytes += len(link.name) + len(link.to)
	if u.linkBytes > maxLinkBytes {
		return fmt.Errorf("the container sent more than %d MiB of links: copy smaller directories", maxLinkBytes>>20)
	}

	// The strings of a header can share the memory of a much larger one.
	u.links = append(u.links, symlink{name: strings.Clone(link.name), to: strings.Clone(link.to)})

	return nil
}

// isLocal reports whether a link first goes up, at most to the target, and then only down. Chains of
// such links stay in the target. After a name, ".." could go anywhere, because the name may be a link.
func (l symlink) isLocal() bool {
	if l.to == "" || path.IsAbs(l.to) || len(l.to) > maxPathBytes {
		return false
	}

	steps := slices.DeleteFunc(strings.Split(l.to, "/"), func(step string) bool { return step == "" || step == "." })
	for depth := strings.Count(l.name, "/"); depth > 0 && len(steps) > 0 && steps[0] == ".."; depth-- {
		steps = steps[1:]
	}

	// isSafeName rejects any ".." that is left.
	return len(steps) == 0 || isSafeName(strings.Join(steps, "/"))
}

// createLinks creates the symbolic links, after all files and directories.
func (u *unpacker) createLinks() error {
	// This also runs after an error, because some links exist by then.
	defer u.removeEscapingLinks()

	for _, link := range u.links {
		if err := removeFile(u.root, link.name); err != nil {
			return err
		}

		if err := u.root.Symlink(filepath.FromSlash(link.to), link.name); err != nil {
			return err
		}
	}

	return nil
}

// removeEscapingLinks removes new links that do not resolve within the target. They are loops, or lead
// through a link that was there before the copy.
func (u *unpacker) removeEscapingLinks() {
	for _, link := range u.links {
		// The link was not created, or a later entry has replaced it.
		if to, err := u.root.Readlink(link.name); err != nil || to != filepath.FromSlash(link.to) {
			continue
		}

		// A dangling link stays: its path ends within the target.
		if _, err := u.root.Stat(link.name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			_ = u.root.Remove(link.name) // creating it needed the same permission
			u.reportSkippedLink(link.name, link.to)
		}
	}
}
