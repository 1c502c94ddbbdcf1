package imagearchive

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"maps"
	"path"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/opencontainers/go-digest"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	blockSize = 4 << 10
	// inodeSize is the least average size of a layer's files, so that empty ones cannot take all inodes of a disk.
	inodeSize = 8 << 10
)

// Limits of a layer. containerd keeps its names and the headers of its directories in memory, and resolves each
// element of each path.
const (
	maxLayerEntries = 1_000_000
	maxPathDepth    = 100
	maxPathLength   = 2048
	usualHeaderSize = 2 << 10  // with a long name, and the padding of the previous file
	maxExtraHeaders = 16 << 20 // beyond the usual size, of all entries
	maxZstdWindow   = 32 << 20
)

// ErrTooLarge means that an image unpacks to more than the limit.
var ErrTooLarge = errors.New("it unpacks to too many bytes")

// Measure returns the disk space that the unpacked image takes on nodes, as one part for each manifest and layer. It
// writes nothing, and stops with ErrTooLarge beyond limit bytes. known has the sizes of layers that were measured
// before, by digest. Call Verify first.
func (i *Image) Measure(ctx context.Context, known map[string]int64, limit int64) (parts []api.ImagePart, err error) {
	sizes := map[string]int64{}
	maps.Copy(sizes, known)

	isAdded := map[string]bool{}
	remaining := limit

	add := func(part api.ImagePart) {
		if !isAdded[part.ID] {
			isAdded[part.ID] = true
			parts = append(parts, part)
			remaining -= part.Size
		}
	}

	for _, manifest := range i.manifests {
		// The repository is part of the ID, because each name of an image has its own object, which lists the layers.
		add(api.ImagePart{
			ID:   newPartID(i.Spec.Repository, i.Spec.Digest, manifest.digest.String()),
			Size: roundToBlocks(manifest.size) + int64(len(manifest.layers))*blockSize,
		})

		// stack identifies a layer together with all layers below it, because a node unpacks the same layer again on
		// other lower layers. It includes the media type, because nodes skip layers of some types.
		stack := ""

		for _, layer := range manifest.layers {
			id := layer.Digest.String()

			if sizes[id] == 0 {
				if sizes[id], err = measureLayer(ctx, i.blobs[layer.Digest], remaining); err != nil {
					return nil, fmt.Errorf("layer %s: %w", api.ShortDigest(id), err)
				}
			}

			stack = newPartID(stack, layer.MediaType, id)
			add(api.ImagePart{ID: stack, Layer: id, Size: sizes[id]})
		}
	}

	switch {
	case remaining < 0:
		return nil, ErrTooLarge
	case len(parts) > api.MaxImageParts:
		return nil, errTooManyLayers
	}

	return parts, nil
}

// newPartID hashes a list of strings. It keeps 160 bits, which is enough to rule out accidental collisions.
func newPartID(of ...string) string { return digest.FromString(fmt.Sprintf("%q", of)).Encoded()[:40] }

func roundToBlocks(size int64) int64 { return (size + blockSize - 1) / blockSize * blockSize }

// measureLayer returns the size of a layer's files, or that of its archive if that is more.
func measureLayer(ctx context.Context, blob *io.SectionReader, limit int64) (int64, error) {
	if blob == nil {
		return 0, ErrMissingLayer
	}

	content, err := openLayer(blob)
	if err != nil {
		return 0, err
	}
	defer content.Close()

	stream := &meter{from: content, limit: limit, cancelled: ctx.Err}

	size, err := measureFiles(stream)
	if err != nil {
		return 0, err
	}

	// Nodes also decompress what follows the last file, for the layer's digest.
	_, err = io.Copy(io.Discard, stream)

	return roundToBlocks(max(size, stream.count, blob.Size())), err
}

// openLayer decompresses a layer by its first bytes, as containerd does.
func openLayer(blob *io.SectionReader) (io.ReadCloser, error) {
	content := bufio.NewReaderSize(rewind(blob), 64<<10)

	head, _ := content.Peek(len(zstdMagic)) // a shorter layer is not compressed

	// zstd may begin with a skippable frame (RFC 8878, section 3.1.2).
	isSkippable := len(head) == len(zstdMagic) && head[0]&0xf0 == 0x50 && string(head[1:]) == "\x2a\x4d\x18"
	isZstd := isSkippable || bytes.Equal(head, zstdMagic)

	if !isZstd && !bytes.HasPrefix(head, gzipMagic) {
		return io.NopCloser(content), nil
	}

	// A crafted blob can be valid in both forms. Depending on its media type, a node could then unpack other files than
	// those that were measured.
	if _, err := tar.NewReader(rewind(blob)).Next(); err == nil {
		return nil, errors.New("it is both compressed and a plain tar archive")
	}

	if !isZstd {
		return gzip.NewReader(content)
	}

	decoder, err := zstd.NewReader(content, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxZstdWindow))
	if err != nil {
		return nil, err
	}

	return decoder.IOReadCloser(), nil
}

// meter counts the bytes of a decompressed layer, and fails beyond a limit.
type meter struct {
	from         io.Reader
	count, limit int64
	cancelled    func() error
}

func (m *meter) Read(b []byte) (int, error) {
	if err := m.cancelled(); err != nil {
		return 0, err
	}

	n, err := m.from.Read(b)
	m.count += int64(n)

	switch {
	case m.count > m.limit:
		return 0, ErrTooLarge
	case errors.Is(err, zstd.ErrWindowSizeExceeded) || errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return 0, fmt.Errorf("its zstd window is above %d MiB: compress it at level 20 or lower", maxZstdWindow>>20)
	}

	return n, err
}

// measureFiles returns the size that the entries of a tar archive have on a disk.
func measureFiles(stream *meter) (int64, error) {
	const ownInodes = 3 // the directories of a snapshot

	var diskBytes, extraHeaders int64

	inodes := int64(ownInodes)
	entries := tar.NewReader(stream)
	paths := layerPaths{seed: maphash.MakeSeed(), isLink: map[uint64]bool{}}

	for n := range maxLayerEntries {
		start := stream.count
		header, err := entries.Next()

		// An image may list other data among its layers. Nodes unpack nothing of it.
		isNoTar := errors.Is(err, tar.ErrHeader) || errors.Is(err, io.ErrUnexpectedEOF)
		isArtifact := n == 0 && isNoTar

		if isArtifact || errors.Is(err, io.EOF) {
			return max(diskBytes, inodes*inodeSize), nil
		}

		if err != nil {
			return 0, err
		}

		extra := max(0, stream.count-start-usualHeaderSize)

		extraHeaders += extra
		if extraHeaders > maxExtraHeaders {
			return 0, fmt.Errorf("its extended headers have more than %d MiB", maxExtraHeaders>>20)
		}

		parents, err := paths.add(header)
		if err != nil {
			return 0, err
		}

		inodes += parents
		diskBytes += parents*blockSize + roundToBlocks(extra)

		// A hard link shares the inode and the data of its target, so only its name takes space.
		if header.Typeflag == tar.TypeLink {
			diskBytes += stream.count - start // more than its entry in a directory
		} else {
			// The size of a sparse file includes its holes, which nodes fill. An entry without a size, such as a
			// directory, counts as one block. The cap keeps a huge size from overflowing.
			inodes++
			diskBytes += roundToBlocks(min(max(header.Size, 1), stream.limit+1))
		}

		if max(diskBytes, inodes*inodeSize) > stream.limit {
			return 0, ErrTooLarge
		}

		if _, err := io.Copy(io.Discard, entries); err != nil {
			return 0, err
		}
	}

	return 0, fmt.Errorf("it has %d files or more: split it", maxLayerEntries)
}

// layerPaths finds the directories that unpacking creates although the layer has no entries for them.
type layerPaths struct {
	// current is the directory of the previous entry, with a final slash. Layers are sorted, so it can stand in for
	// the set of all directories. In another order, some count twice.
	current string
	seed    maphash.Seed
	isLink  map[uint64]bool // by the hash of the path of a symbolic link
}

// add records an entry, and returns how many parent directories unpacking may have to create for it.
func (p *layerPaths) add(header *tar.Header) (parents int64, err error) {
	// A global PAX header counts, too: containerd writes no file for it, but creates the parents of its name.
	name, err := p.clean(header.Name)
	if err != nil {
		return 0, err
	}

	isLink := header.Typeflag == tar.TypeSymlink

	if header.Typeflag == tar.TypeLink {
		target, err := p.clean(header.Linkname)
		if err != nil {
			return 0, err
		}

		// A hard link to a symbolic link is one, too.
		isLink = p.isLink[maphash.String(p.seed, target)]
	}

	if isLink {
		p.isLink[maphash.String(p.seed, name)] = true
	} else {
		delete(p.isLink, maphash.String(p.seed, name))
	}

	// The directories in the common prefix with the previous entry exist. Each later slash ends one that may be new.
	// The first slash is the root, which always exists.
	shared := 1
	for shared < min(len(name), len(p.current)) && name[shared] == p.current[shared] {
		shared++
	}

	p.current, _ = path.Split(name)
	if header.Typeflag == tar.TypeDir {
		p.current = name + "/"
	}

	return int64(strings.Count(name[shared:], "/")), nil
}

// clean returns the absolute path for a name. It refuses one that leads through a symbolic link of the layer: no
// builder writes that, and one such entry can create thousands of directories.
func (p *layerPaths) clean(name string) (string, error) {
	if len(name) > maxPathLength || strings.Count(name, "/") > maxPathDepth {
		return "", fmt.Errorf("its path %.100q has more than %d bytes or %d levels", name, maxPathLength, maxPathDepth)
	}

	absolute := "/"

	for element := range strings.SplitSeq(strings.TrimRight(name, "/"), "/") {
		if p.isLink[maphash.String(p.seed, absolute)] {
			return "", fmt.Errorf("its path %.100q leads through a symbolic link: use the file's real path", name)
		}

		absolute = path.Join(absolute, element)
	}

	return absolute, nil
}
