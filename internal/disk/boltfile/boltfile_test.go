package boltfile

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

const pageSize = 4096

// newDatabase returns the content of a database with nested buckets and several levels of pages. It
// is written in one transaction, so all pages from firstUsed on are in use.
func newDatabase(t *testing.T, options bbolt.Options) []byte {
	t.Helper()

	path := filepath.Join(t.TempDir(), "db")
	options.NoSync = true
	options.PageSize = pageSize

	db, err := bbolt.Open(path, 0o600, &options)
	must(t, err)

	must(t, db.Update(func(tx *bbolt.Tx) error {
		outer, err := tx.CreateBucket([]byte("outer"))
		must(t, err)

		inner, err := outer.CreateBucket([]byte("inner"))
		must(t, err)

		for i := range 200 {
			must(t, inner.Put(fmt.Appendf(nil, "key-%03d", i), bytes.Repeat([]byte("v"), i)))
		}

		return nil
	}))

	var content bytes.Buffer

	must(t, db.View(func(tx *bbolt.Tx) error {
		_, err := tx.WriteTo(&content)
		return err
	}))
	must(t, db.Close())

	return content.Bytes()
}

// firstUsed is the first page after the two meta pages, and the two pages of an empty database.
const firstUsed = 4

func must(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func TestDamageOfEachPageIsFound(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	accidents := map[string]func(content []byte, at int) []byte{
		"truncated": func(content []byte, at int) []byte { return content[:at] },
		"zeroed": func(content []byte, at int) []byte {
			clear(content[at:][:pageSize])
			return content
		},
		"garbage behind the header": func(content []byte, at int) []byte {
			_, _ = random.Read(content[at+16:][:pageSize-16]) // it never fails
			return content
		},
	}

	for _, options := range []bbolt.Options{{}, {NoFreelistSync: true}} {
		intact := newDatabase(t, options)
		path := filepath.Join(t.TempDir(), "db")

		must(t, os.WriteFile(path, intact, 0o600))
		must(t, Check(path))

		for name, damage := range accidents {
			for page := firstUsed; page < len(intact)/pageSize; page++ {
				must(t, os.WriteFile(path, damage(bytes.Clone(intact), page*pageSize), 0o600))

				err := Check(path)
				if _, isDamaged := errors.AsType[*DamagedError](err); !isDamaged {
					t.Errorf("page %d %s: got %v, want that the file is damaged", page, name, err)
				}
			}
		}
	}
}

func TestNewAndOpenFilesAreNotDamaged(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	must(t, os.WriteFile(path, nil, 0o600))

	if err := Check(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an empty file: got %v, want fs.ErrNotExist", err)
	}

	db, err := bbolt.Open(path, 0o600, nil)
	must(t, err)

	defer db.Close()

	if err := Check(path); !errors.Is(err, ErrInUse) {
		t.Errorf("an open file: got %v, want ErrInUse", err)
	}
}
