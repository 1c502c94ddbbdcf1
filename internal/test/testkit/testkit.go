// Package testkit is what all tests share: requirements, waiting, ports, and the check for leaked goroutines.
//
// Tests wait for conditions, with a timeout that only a hang reaches. Only benchmarks judge speed.
package testkit

import (
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.uber.org/goleak"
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

	goleak.VerifyTestMain(m, options...)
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
