package statefile

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

func checkSaved(t *testing.T, path, when string, want int) {
	t.Helper()
	synctest.Wait()

	if got, _, err := Read[int](path); got != want || err != nil {
		t.Errorf("%s the file has %d (%v), want %d", when, got, err, want)
	}
}

func TestSaverWritesTheNewestStateOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "state")
		s := StartSaver[int](path, time.Second, hclog.NewNullLogger())
		s.Save(func() int { return 1 })
		checkSaved(t, path, "after the first change", 1)
		s.Save(func() int { return 2 })
		s.Save(func() int { return 3 })
		checkSaved(t, path, "during the interval", 1)
		time.Sleep(time.Second)
		checkSaved(t, path, "after the interval", 3)
		s.Save(func() int { return 4 })
		s.Close()
		checkSaved(t, path, "after Close", 4)
	})
}

func TestSaverRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "state")
		if err := os.Mkdir(path, 0o700); err != nil { // makes writes fail
			t.Fatal(err)
		}

		s := StartSaver[int](path, time.Second, hclog.NewNullLogger())
		defer s.Close()

		s.Save(func() int { return 1 })
		synctest.Wait()

		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		checkSaved(t, path, "after a failed write", 1)
	})
}
