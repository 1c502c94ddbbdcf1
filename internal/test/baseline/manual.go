package baseline

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Manual is a directory with the README, the guides and the examples. The zero value is today's, in the repository.
type Manual struct {
	dir string
	// changed has the baseline's files whose HCL or scripts differ from today's, and the directories above them.
	changed map[string]bool
}

// Path returns the absolute path of a name such as "docs/guides/install.md".
func (m Manual) Path(name string) string {
	if !m.IsBaseline() {
		return testkit.Path(name)
	}

	return filepath.Join(m.dir, name)
}

// IsBaseline reports whether the manual is that of the baseline, and not today's.
func (m Manual) IsBaseline() bool { return m.dir != "" }

// ShouldApply reports whether a test must apply these examples, or the HCL of these guides. The names are those of
// files or directories. The baseline's need no test of their own while today's are the same.
func (m Manual) ShouldApply(names ...string) bool {
	return !m.IsBaseline() || slices.ContainsFunc(names, func(name string) bool { return m.changed[name] })
}

// Manuals returns today's manual, and then the baseline's with the files below these paths.
func Manuals(t *testing.T, paths ...string) []Manual {
	t.Helper()

	return []Manual{{}, Extract(t, paths...)}
}

// Extract writes the baseline's files below these paths into a temporary directory, with the upgrade steps done.
func Extract(t *testing.T, paths ...string) Manual {
	t.Helper()

	b, err := Open()
	if err != nil {
		t.Fatal(err)
	}

	m := Manual{dir: filepath.Join(t.TempDir(), "baseline"), changed: map[string]bool{}}

	for _, root := range paths {
		err := fs.WalkDir(b.Files, root, func(name string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}

			return m.extractFile(b, name)
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("The files in %s are those of %s. If one of them no longer works, %s.", m.dir, b.Commit, Advice)
		}
	})

	return m
}

func (m Manual) extractFile(b *Baseline, name string) error {
	content, err := fs.ReadFile(b.Files, name)
	if err != nil {
		return err
	}

	content = b.accepted.upgrade(content)

	today, _ := os.ReadFile(testkit.Path(name)) // a file that is gone differs
	if !bytes.Equal(content, today) && !hasSameHCL(name, content, today) {
		for changed := name; changed != "."; changed = path.Dir(changed) {
			m.changed[changed] = true
		}
	}

	if err := os.MkdirAll(filepath.Dir(m.Path(name)), 0o700); err != nil {
		return err
	}

	return os.WriteFile(m.Path(name), content, 0o600)
}

var hclBlock = regexp.MustCompile("(?s)```hcl\n.*?```")

// hasSameHCL reports whether a file is a page whose two versions have the same HCL.
func hasSameHCL(name string, a, b []byte) bool {
	return path.Ext(name) == ".md" && slices.EqualFunc(hclBlock.FindAll(a, -1), hclBlock.FindAll(b, -1), bytes.Equal)
}
