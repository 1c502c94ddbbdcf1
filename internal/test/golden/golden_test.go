package golden

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestUpdateKeepsCasesThatDidNotRun(t *testing.T) {
	const before = "-- a.json --\n1\n-- a.txt --\nkept\n-- b.json --\n2\n-- b.txt --\nold\n"

	file := filepath.Join(t.TempDir(), "cases.txtar")
	if err := os.WriteFile(file, []byte(before), 0o600); err != nil {
		t.Fatal(err)
	}

	defer func(was bool) { *update = was }(*update)

	*update = true

	Cases(t, file, func(t *testing.T, name string, _ []byte) string {
		if name == "a" {
			t.Skip("stands for a case that -run leaves out")
		}

		return "new\n"
	})

	got, err := os.ReadFile(file)
	if want := strings.Replace(before, "old", "new", 1); err != nil || string(got) != want {
		t.Errorf("archive is %q (error %v), want %q", got, err, want)
	}
}
