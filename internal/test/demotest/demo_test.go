//go:build unix

package demotest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

var terraform = cmp.Or(os.Getenv("TERRAFORM"), "terraform")

func TestMain(m *testing.M) {
	testkit.Isolate()
	os.Exit(m.Run())
}

func TestDemoWithContainers(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("curl"), testkit.Image("nginx-1.0", "nginx-2.0"))

	c := newCheckout(t, "nodeagent", "nodeagent/clusterd-shim")
	wantText(t, c.must(t, "SIMULATED=no ./demo.sh start"), "nginx 1.0, answered by web-", "HTTP/", " 200\n")

	c.releaseMistake(t)

	page := c.must(t, `curl -fsS --noproxy '*' "http://$("$TERRAFORM" output -raw address):30080"`)
	wantText(t, page, "nginx 1.0")
}

func TestDemoSimulated(t *testing.T) {
	c := newCheckout(t)
	out := c.must(t, "SIMULATED=yes ./demo.sh start")

	lines := strings.Split(strings.TrimSpace(out), "\n")
	for _, line := range []string{lines[0], lines[len(lines)-1]} {
		wantText(t, line, "No container runs", "because SIMULATED=yes", "For real containers")
	}

	if address := regexp.MustCompile(`://|web\.test|\d+\.\d+\.\d+\.\d+`).FindString(out); address != "" {
		t.Errorf("got the address %q, want none, because none answers:\n%s", address, out)
	}

	c.releaseMistake(t)
}

// releaseMistake checks that the release of a missing image fails, and leaves the previous version as it was.
func (c checkout) releaseMistake(t *testing.T) {
	const env = `eval "$(clusterd dev env 2>/dev/null)"; `

	listReadyPods := func() string { return c.must(t, env+`clusterd get pods | awk '$2 == "1/1" { print $1 }'`) }
	before := listReadyPods()

	out, err := c.run(t.Context(), env+`"$TERRAFORM" apply -auto-approve -no-color -var image=nginx:missing`)
	if err == nil {
		t.Fatalf("the apply succeeded, want an error:\n%s", out)
	}

	_, cause, _ := strings.Cut(strings.Join(strings.Fields(out), " "), "Error: ")
	wantText(t, cause, "nginx:missing", "rolled back", "clusterd image load")

	if after := listReadyPods(); after != before || len(strings.Fields(after)) != 3 {
		t.Errorf("got the ready pods\n%swant the three previous ones\n%s", after, before)
	}

	c.must(t, env+`"$TERRAFORM" plan -detailed-exitcode -no-color`)
}

// checkout has the files of the demo and a cluster of its own, so that the developer's demo stays as it is.
type checkout struct {
	dir  string
	name string // of the cluster
}

// newCheckout returns a checkout with clusterd, the provider and more programs. Its cluster ends with the test.
func newCheckout(t *testing.T, programs ...string) checkout {
	testkit.Require(t, testkit.Program(terraform))

	c := checkout{dir: t.TempDir(), name: fmt.Sprint("t", os.Getpid())}

	bin := os.Getenv("CLUSTERD_TEST_BIN")
	if bin == "" {
		bin = t.TempDir()

		programs = append(programs, "clusterd", "provider/terraform-provider-clusterd")
		if err := testbuild.Programs(bin, programs...); err != nil {
			t.Fatal(err)
		}
	}

	err := errors.Join(
		os.MkdirAll(filepath.Join(c.dir, "examples/nginx"), 0o755),
		os.Symlink(bin, filepath.Join(c.dir, "bin")),
		os.Symlink(testkit.Path(".ci"), filepath.Join(c.dir, ".ci")),
		os.Symlink(testkit.Path(".cache"), filepath.Join(c.dir, ".cache")),
	)
	if err != nil {
		t.Fatal(err)
	}

	c.must(t, `cp "$EXAMPLE"/*.tf "$EXAMPLE/demo.sh" .`)

	t.Cleanup(func() {
		if out, err := c.run(context.WithoutCancel(t.Context()), "./demo.sh down"); err != nil {
			t.Errorf("demo.sh down: %v\n%s", err, out)
		}
	})

	return c
}

// run runs a script in the directory of the example. Ctrl-C makes it fail, so that the test removes its cluster.
func (c checkout) run(ctx context.Context, script string) (string, error) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()

	ctx, cancel := context.WithTimeout(ctx, 2*testkit.Timeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir = filepath.Join(c.dir, "examples/nginx")
	cmd.WaitDelay = 30 * time.Second

	inherited := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CLUSTERD_") || strings.HasPrefix(variable, "TF_")
	})
	cmd.Env = append(inherited,
		"PATH="+filepath.Join(c.dir, "bin")+":"+os.Getenv("PATH"),
		"XDG_CACHE_HOME="+c.dir,
		"TERRAFORM="+terraform,
		"EXAMPLE="+testkit.Path("examples/nginx"),
		"DEMO_NAME="+c.name,
		"CLUSTERD_DEV="+c.name,
		"CLUSTERD_DEV_LAYERS_SIZE=128Mi",
		"CHECKPOINT_DISABLE=1",
		"TF_DISABLE_PLUGIN_TLS=1", // its keys take half of Terraform's time
	)

	out, err := cmd.CombinedOutput()

	return string(out), err
}

func (c checkout) must(t *testing.T, script string) string {
	t.Helper()

	out, err := c.run(t.Context(), script)
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}

	return out
}

func wantText(t *testing.T, got string, wanted ...string) {
	t.Helper()

	for _, want := range wanted {
		if !strings.Contains(got, want) {
			t.Fatalf("got\n%s\nwant %q in it", got, want)
		}
	}
}
