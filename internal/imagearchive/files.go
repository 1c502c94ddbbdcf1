package imagearchive

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"github.com/klauspost/compress/gzip"
)

// Limits of an archive. A small upload must not take much memory, or cause much work.
const (
	maxEntries       = 50_000
	maxNameLength    = 255      // of an entry, and of the target of a link
	maxDocumentSize  = 4 << 20  // of an index, a manifest or a config
	maxDocumentsSize = 32 << 20 // of all of them, each time that they are read
	maxValues        = 20_000   // in one of them
	maxNames         = 100
	maxManifests     = 64 // of one image, with its indexes
	maxLayers        = 256
)

// First bytes of compressed data.
var (
	gzipMagic = []byte{0x1f, 0x8b}
	zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}
)

// Decompress returns the content of an archive, which may be compressed with gzip.
func Decompress(archive io.Reader) (content io.Reader, isCompressed bool, err error) {
	buffered := bufio.NewReader(archive)

	head, err := buffered.Peek(len(gzipMagic))
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, false, err
	}

	if !bytes.Equal(head, gzipMagic) {
		return buffered, false, nil
	}

	content, err = gzip.NewReader(buffered)

	return content, true, err
}

// files has the entries of a tar archive by their clean names.
type files struct {
	regular map[string]*io.SectionReader
	links   map[string]string // Docker stores a layer once, and links to it

	documents *Documents
}

// listFiles finds the entries of a tar archive.
func listFiles(archive *io.SectionReader) (files, error) {
	found := files{regular: map[string]*io.SectionReader{}, links: map[string]string{}, documents: &Documents{}}
	entries := tar.NewReader(archive)
	end := int64(0) // of the previous file

	for range maxEntries {
		header, err := entries.Next()
		if errors.Is(err, io.ErrUnexpectedEOF) && len(found.regular) > 0 { // a short non-tar file has this error, too
			return found, errors.New("it is incomplete: save or copy it again")
		}

		if err != nil && !errors.Is(err, io.EOF) {
			return found, errors.New("it is not a tar archive")
		}

		offset, err := archive.Seek(0, io.SeekCurrent)
		if err != nil {
			return found, err
		}

		// A sparse file is longer than its data, so it would overlap the files after it. end is negative if a huge size
		// has made it overflow.
		if offset < end || end < 0 {
			return found, errors.New("it has a sparse file")
		}

		// The archive has ended. This comes after the check above, because the last file may be the sparse one.
		if header == nil {
			return found, nil
		}

		if max(len(header.Name), len(header.Linkname)) > maxNameLength {
			return found, fmt.Errorf("it has a name of more than %d bytes", maxNameLength)
		}

		// Without a copy, each name would keep its extended header of up to 1 MiB in memory.
		switch name := strings.Clone(path.Clean(header.Name)); header.Typeflag {
		case tar.TypeReg:
			found.regular[name] = io.NewSectionReader(archive, offset, header.Size)
			end = offset + header.Size
		case tar.TypeSymlink:
			found.links[name] = path.Join(path.Dir(name), header.Linkname)
		case tar.TypeLink:
			found.links[name] = strings.Clone(path.Clean(header.Linkname))
		}
	}

	return found, fmt.Errorf("it has %d files or more", maxEntries)
}

// find returns a file of the archive, or nil. It follows one link. Callers read it with rewind.
func (f files) find(name string) *io.SectionReader {
	name = path.Clean(name)
	if target, isLink := f.links[name]; isLink {
		name = target
	}

	return f.regular[name]
}

// rewind returns a reader of a file with its own position.
func rewind(file *io.SectionReader) *io.SectionReader {
	return io.NewSectionReader(file, 0, file.Size())
}

func newFile(content []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content)))
}
