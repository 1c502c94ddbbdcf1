package arch

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestCISkipsOnlyCompleteTests checks which tests .ci/run leaves out after `make test`.
func TestCISkipsOnlyCompleteTests(t *testing.T) {
	testkit.Require(t, testkit.Linux, testkit.Program("bash"))

	var events strings.Builder
	for _, e := range []struct{ pkg, test, action, output string }{
		{"arch", "TestComplete", "pass", ""},
		{"arch", "TestSkipped", "skip", ""},
		{"arch", "TestFailed/part", "pass", ""},
		{"arch", "TestFailed", "fail", ""},
		{"arch", "TestSkipsPart/part", "skip", ""},
		{"arch", "TestSkipsPart", "pass", ""},
		{"arch", "TestShortened", "attr", ""},
		{"arch", "TestShortened", "pass", ""},
		{"arch", "TestProperty", "output", "[rapid] OK, passed 20 tests"},
		{"arch", "TestProperty", "pass", ""},
		{"other", "TestElsewhere", "pass", ""},
	} {
		fmt.Fprintf(&events, `{"Time":"now","Action":%q,"Package":%q,"Test":%q,"Output":%q}`+"\n",
			e.action, module+"internal/test/"+e.pkg, e.test, e.output)
	}

	file := filepath.Join(t.TempDir(), "events.json")
	if err := os.WriteFile(file, []byte(events.String()), 0o600); err != nil {
		t.Fatal(err)
	}

	got, err := exec.Command(testkit.Path(".ci/skip-passed"), file, "echo").CombinedOutput()
	if want := "-test.skip=^(TestComplete)$\n"; err != nil || string(got) != want {
		t.Errorf("got %q (%v), want %q", got, err, want)
	}
}
