package statefile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestUnreadableFileSurvivesTheNextWrite(t *testing.T) {
	useFile := func(path string) error {
		_, _, _ = Read[map[string]int](path)
		_, _, _ = Read[map[string]int](path) // a second agent

		return Write(path, map[string]int{"b": 2})
	}

	useJournal := func(path string) error {
		journal := Journal[int]{Path: path}
		_, _ = journal.Read()

		return journal.Write(map[string]int{"b": 2})
	}

	for name, c := range map[string]struct {
		content string
		use     func(path string) error
		isKept  bool
	}{
		"readable file":                {`{"a":1}`, useFile, false},
		"empty file":                   {"", useFile, true},
		"file of another type":         {`{"a":"one"}`, useFile, true},
		"journal of another type":      {`{"a":"one"}` + "\n", useJournal, true},
		"last line of another type":    {"{}\n" + `{"a":"one"}` + "\n", useJournal, true},
		"last line cut by a power cut": {"{}\n" + `{"a":`, useJournal, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()

			path := filepath.Join(dir, "state.json")
			if err := os.WriteFile(path, []byte(c.content), 0o600); err != nil {
				t.Fatal(err)
			}

			if err := c.use(path); err != nil {
				t.Fatal(err)
			}

			copies := ListUnreadable(dir)
			if len(copies) > 1 || (len(copies) == 1) != c.isKept {
				t.Fatalf("got the copies %q, want one: %t", copies, c.isKept)
			}

			for _, kept := range copies {
				if got, err := os.ReadFile(kept); string(got) != c.content || FindOriginal(kept) != path {
					t.Errorf("%s has %q (%v), want %q from %s", kept, got, err, c.content, path)
				}
			}

			if err := RemoveUnreadable(path); err != nil || len(ListUnreadable(dir)) > 0 {
				t.Errorf("got %q (%v) after the removal, want no copies", ListUnreadable(dir), err)
			}
		})
	}
}
