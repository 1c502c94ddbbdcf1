package logfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLogShrinksOnLowDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")

	w, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()

	for _, isLow := range []bool{false, true} {
		w.isDiskLow = func() bool { return isLow }

		for range 200 {
			w.Print(Stdout, strings.Repeat("x", 10_000))
		}

		var size int64

		for n := range Keep {
			if file, err := os.Stat(rotatedPath(path, n)); err == nil {
				size += file.Size()
			}
		}

		if isSmall := size <= Keep*lowDiskSize; isSmall != isLow || size == 0 {
			t.Errorf("low disk %v: got %d bytes, want up to %d only on a low disk", isLow, size, Keep*lowDiskSize)
		}
	}
}
