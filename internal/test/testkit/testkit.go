// Package testkit is what all tests share: requirements, waiting, ports, and the check for leaked goroutines.
//
// Tests wait for conditions, with a timeout that only a hang reaches. Only benchmarks judge speed.
package testkit

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

// Main runs the tests of a package, and fails if a goroutine is left after all of them have passed.
// Call it last in TestMain. ignored names functions of libraries whose goroutines never end,
// such as "gopkg.in/natefinch/lumberjack%2ev2.(*Logger).millRun".
func Main(m *testing.M, ignored ...string) {
	options := []goleak.Option{
		goleak.IgnoreCurrent(),
		goleak.IgnoreAnyFunction("os/signal.NotifyContext.func1"), // of go test -fuzz
	}
	for _, function := range ignored {
		options = append(options, goleak.IgnoreAnyFunction(function))
	}

	if code := m.Run(); code != 0 {
		os.Exit(code)
	}

	if err := waitForGoroutines(options); err != nil {
		fmt.Fprintln(os.Stderr, "the tests have passed, but goroutines are left:", err)
		os.Exit(1)
	}

	os.Exit(0)
}

// waitForGoroutines returns the goroutines that still run after Timeout. goleak itself waits for less than
// half a second, and net/http may take longer than that to close a connection.
func waitForGoroutines(options []goleak.Option) error {
	start := time.Now()

	for {
		err := goleak.Find(options...)
		if err == nil || time.Since(start) > Timeout {
			return err
		}
	}
}

// ReadEmptyDisk replaces diskspace.Read, so that a test does not depend on the free space of this machine.
func ReadEmptyDisk(string) (diskspace.Usage, error) {
	return diskspace.Usage{Size: 100 << 30, Free: 100 << 30}, nil
}

// Path returns the absolute path of a file of the repository, such as "docs/guides/shop.md".
func Path(name string) string { return filepath.Join(findRoot(), name) }

// findRoot returns the directory with go.mod, at or above the directory in which the program started.
var findRoot = sync.OnceValue(func() string {
	for dir := startDir; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}

		if dir == filepath.Dir(dir) {
			panic("testkit: no go.mod at or above " + startDir)
		}
	}
})

// startDir is the working directory before any test has changed it.
var startDir, _ = os.Getwd()
