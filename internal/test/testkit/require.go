package testkit

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"testing"
)

// IsLong is true in `make soak`. Tests then repeat their steps, and judge how long they take.
// With a build tag instead, every test that imports this package would be compiled twice.
var IsLong = os.Getenv("CLUSTERD_TEST_LONG") != ""

// Requirement is something that a test needs from its machine. It returns an error that names
// what is missing, and how to get it.
type Requirement func() error

// Require skips the test if a requirement is missing. In CI, which sets the variable CI, it fails the test
// instead, so that no test drops out in silence. With -short it always skips.
func Require(t testing.TB, requirements ...Requirement) {
	t.Helper()
	SkipIfShort(t, "it needs root or other programs")

	for _, check := range requirements {
		err := check()
		if err == nil {
			continue
		}

		if os.Getenv("CI") != "" {
			t.Fatalf("CI must run this test, but it %v", err)
		}

		t.Skipf("this test %v", err)
	}
}

// SkipIfShort leaves a test out of `go test -short`. why is a clause, such as "it waits for elections of etcd".
func SkipIfShort(t testing.TB, why string) {
	t.Helper()

	if testing.Short() {
		t.Skipf("-short skips this test: %s", why)
	}
}

// IsShort is testing.Short for a test that does less with -short. Its mark tells .ci/run to run the whole test, too.
func IsShort(t testing.TB) bool {
	if testing.Short() {
		t.Attr("shortened", "true")
	}

	return testing.Short()
}

// SkipIfRacing leaves a test out of `go test -race`. why is a clause, such as "it sends one request at a time".
func SkipIfRacing(t testing.TB, why string) {
	t.Helper()

	if isRacing {
		t.Skipf("the race detector skips this test: %s", why)
	}
}

// Linux requires Linux, for example for /proc.
func Linux() error {
	if runtime.GOOS != "linux" {
		return errors.New("needs Linux")
	}

	return nil
}

// Program requires programs in PATH, such as "terraform" or "chromium".
func Program(names ...string) Requirement {
	return func() error {
		for _, name := range names {
			if _, err := exec.LookPath(name); err != nil {
				return fmt.Errorf("needs the program %s: run make deps", name)
			}
		}

		return nil
	}
}

// Image requires example images, such as "nginx-1.0". ImagePath returns where they are.
func Image(names ...string) Requirement {
	return func() error {
		for _, name := range names {
			if _, err := os.Stat(ImagePath(name)); err != nil {
				return fmt.Errorf("needs the image %s: run make images-test", name)
			}
		}

		return nil
	}
}

// ImagePath returns the absolute path of the archive of an example image, such as "nginx-1.0".
func ImagePath(name string) string { return Path(".cache/images/" + name + ".tar") }
