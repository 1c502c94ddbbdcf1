package debug

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

const (
	rootDir     = "clusterd-debug/" // of all files in an archive
	missingFile = "missing.txt"
)

// archive writes a compressed tar file of a limited size. It is safe for concurrent use.
type archive struct {
	maxSize int64 // bytes of all files, except missingFile

	mu      sync.Mutex
	gzip    *gzip.Writer
	tar     *tar.Writer
	size    int64
	files   int
	missing []string // lines of missingFile
	err     error    // of the first write that failed
}

func newArchive(w io.Writer, maxSize int64) *archive {
	compressed := gzip.NewWriter(w)
	return &archive{maxSize: maxSize, gzip: compressed, tar: tar.NewWriter(compressed)}
}

var errNoRoom = errors.New("the archive is full: raise --max-size, or select nodes with --node")

// add writes a file, or lists it as missing if there is no room.
func (a *archive) add(name string, content []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.size+int64(len(content)) > a.maxSize {
		a.addMissingLocked(name, errNoRoom)
		return
	}

	a.size += int64(len(content))
	a.files++
	a.write(name, content)
}

// addMissing records why a file is missing or incomplete.
func (a *archive) addMissing(name string, cause error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.addMissingLocked(name, cause)
}

func (a *archive) addMissingLocked(name string, cause error) {
	// Each cause gets one short line, because missingFile has a line per file and is exempt from maxSize.
	text, _, _ := strings.Cut(cli.Message(cause), "\n")
	a.missing = append(a.missing, fmt.Sprintf("%s: %.400s", name, terminal.Escape(text)))
}

func (a *archive) write(name string, content []byte) {
	if a.err != nil {
		return
	}

	a.err = a.tar.WriteHeader(&tar.Header{
		Name:    rootDir + name,
		Mode:    0o600,
		Size:    int64(len(content)),
		ModTime: time.Now().Truncate(time.Second), // tar would round, possibly into the future
	})
	if a.err == nil {
		_, a.err = a.tar.Write(content)
	}
}

// close writes missingFile and the end of the archive.
func (a *archive) close() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	slices.Sort(a.missing)

	var text []byte
	for _, line := range a.missing {
		text = fmt.Appendln(text, line)
	}

	a.write(missingFile, text)

	if a.err == nil {
		a.err = errors.Join(a.tar.Close(), a.gzip.Close())
	}

	if a.err != nil {
		return fmt.Errorf("write the archive: %w", a.err)
	}

	return nil
}
