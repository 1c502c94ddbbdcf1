package statefile

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeJournal(t *testing.T, j *Journal[string], entries map[string]string) (content []byte) {
	t.Helper()

	if err := j.Write(maps.Clone(entries)); err != nil {
		t.Fatal(err)
	}

	if got, err := j.Read(); !maps.Equal(got, entries) {
		t.Fatalf("got %d entries (%v), which differ from the %d that were written", len(got), err, len(entries))
	}

	content, err := os.ReadFile(j.Path)
	if err != nil {
		t.Fatal(err)
	}

	return content
}

func TestJournalWritesOnlyChangesAndStaysSmall(t *testing.T) {
	const count, size = 20, 5000

	j := &Journal[string]{Path: filepath.Join(t.TempDir(), "journal")}
	entries := map[string]string{}

	for i := range count {
		entries[fmt.Sprint(i)] = strings.Repeat("x", size)
	}

	written := 0

	for i, last := 0, writeJournal(t, j, entries); i < 2*count; i++ {
		delete(entries, fmt.Sprint(i))
		entries[fmt.Sprint(i+count)] = strings.Repeat("y", size)

		content := writeJournal(t, j, entries)
		written += len(bytes.TrimPrefix(content, last))
		last = content

		if limit := (2*count + 1) * size; len(content) > limit {
			t.Fatalf("got a file of %d bytes, want at most %d", len(content), limit)
		}
	}

	if changed := 2 * count * size; written > 3*changed {
		t.Errorf("wrote %d bytes for %d changed ones, want at most three times as many", written, changed)
	}
}

func TestJournalSurvivesAccidents(t *testing.T) {
	const saved = `{"a":"1","b":"1"}` + "\n" + `{"a":null,"b":"2"}` + "\n"

	for name, c := range map[string]struct {
		content string
		want    map[string]string
	}{
		"incomplete write":      {saved + `{"b":"3","c"`, map[string]string{"b": "2"}},
		"block of a write lost": {saved + "\x00\x00\"}\n", map[string]string{"b": "2"}},
		"damage in the middle":  {saved + "\x00\n{}\n", nil},
		"empty file":            {"", nil},
	} {
		t.Run(name, func(t *testing.T) {
			j := &Journal[string]{Path: filepath.Join(t.TempDir(), "journal")}
			if err := os.WriteFile(j.Path, []byte(c.content), 0o600); err != nil {
				t.Fatal(err)
			}

			if got, err := j.Read(); !maps.Equal(got, c.want) || (err != nil) != (c.want == nil) {
				t.Errorf("got %v (%v), want %v", got, err, c.want)
			}

			writeJournal(t, j, map[string]string{"d": "4"})

			if err := os.Remove(j.Path); err != nil {
				t.Fatal(err)
			}

			writeJournal(t, j, map[string]string{"d": "4", "e": "5"})
		})
	}
}
