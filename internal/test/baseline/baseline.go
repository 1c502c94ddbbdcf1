// Package baseline has the guides, examples and stable names of the build whose users must be able to upgrade.
//
// The file commit names that build, and files.zip is a frozen copy of its files, so tests need no Git history. Only a
// release replaces the two: see RELEASING.md. accepted-breaks.txt has the exceptions.
package baseline

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const dir = "internal/test/baseline/"

// Advice says what to do about a change that breaks users of the baseline.
const Advice = `undo the change, or add its step to "Upgrade steps" in CHANGELOG.md and to ` + dir + acceptedFile

// Baseline is the build whose users must be able to upgrade.
type Baseline struct {
	// Commit is the abbreviated hash of the baseline's commit.
	Commit string
	// Files has the baseline's README, guides, examples and lists of stable names, by their paths in the repository.
	Files fs.FS

	accepted acceptedBreaks
}

// Open reads the baseline. It fails if a break is accepted without its step in the changelog.
func Open() (*Baseline, error) { return open(os.DirFS(testkit.Path("."))) }

func open(repository fs.FS) (*Baseline, error) {
	files := map[string][]byte{}

	for _, name := range []string{dir + "commit", dir + "files.zip", dir + acceptedFile, "CHANGELOG.md"} {
		content, err := fs.ReadFile(repository, name)
		if err != nil {
			return nil, err
		}

		files[strings.TrimPrefix(name, dir)] = content
	}

	archive, err := zip.NewReader(bytes.NewReader(files["files.zip"]), int64(len(files["files.zip"])))
	if err != nil {
		return nil, fmt.Errorf("open %sfiles.zip: %w", dir, err)
	}

	// git archive writes the commit into the comment.
	commit := strings.TrimSpace(string(files["commit"]))
	if commit == "" || !strings.HasPrefix(archive.Comment, commit) {
		return nil, fmt.Errorf("%sfiles.zip is of the commit %q, but the baseline is %q: see RELEASING.md",
			dir, archive.Comment, commit)
	}

	accepted, err := parseAcceptedBreaks(string(files[acceptedFile]), string(files["CHANGELOG.md"]))
	if err != nil {
		return nil, err
	}

	return &Baseline{Commit: commit, Files: archive, accepted: accepted}, nil
}

// IsAccepted reports whether an upgrade step covers a break of a stable name, such as "clusterd get --watch is gone".
func (b *Baseline) IsAccepted(report string) bool { return b.accepted.reports[report] }
