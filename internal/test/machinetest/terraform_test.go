//go:build linux

package machinetest

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// module is a Terraform working directory.
type module struct {
	c     *cluster
	dir   string
	limit time.Duration // of one command; default 4 minutes
}

// terraform creates and initializes a module.
func (c *cluster) terraform(t testing.TB, hcl string) *module {
	t.Helper()

	m := &module{c: c, dir: t.TempDir()}
	m.write(t, hcl)
	m.must(t, "init", "-input=false", "-no-color")

	return m
}

const header = `terraform {
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}
provider "clusterd" {}
`

func (m *module) write(t testing.TB, hcl string) {
	t.Helper()

	if err := os.WriteFile(filepath.Join(m.dir, "main.tf"), []byte(header+hcl), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (m *module) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "terraform", args...)
	cmd.Dir = m.dir
	// Terraform generates keys for each start of a provider, five times per plan, which
	// takes half of the time of a run. The demo runs without this variable.
	cmd.Env = append(append(os.Environ(), m.c.env...), "TF_DISABLE_PLUGIN_TLS=1")

	return cmd
}

// run runs terraform and returns its output and exit code.
func (m *module) run(t testing.TB, args ...string) (string, int) {
	t.Helper()

	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(m.limit, 4*time.Minute))
	defer cancel()

	cmd := m.command(ctx, args...)

	out, err := cmd.CombinedOutput()
	if err != nil && cmd.ProcessState == nil {
		t.Fatalf("terraform %s: %v", strings.Join(args, " "), err)
	}

	return string(out), cmd.ProcessState.ExitCode()
}

func (m *module) must(t testing.TB, args ...string) string {
	t.Helper()

	out, code := m.run(t, args...)
	if code != 0 {
		t.Fatalf("terraform %s: exit code %d\n%s", strings.Join(args, " "), code, out)
	}

	return out
}

func (m *module) apply(t testing.TB) string {
	t.Helper()
	return m.must(t, "apply", "-auto-approve", "-input=false", "-no-color")
}

// mustBeEmpty requires an empty plan.
func (m *module) mustBeEmpty(t testing.TB) {
	t.Helper()

	if out, code := m.run(t, "plan", "-detailed-exitcode", "-input=false", "-no-color"); code != 0 {
		t.Errorf("plan is not empty (exit code %d):\n%s", code, out)
	}
}

// planChanges requires a plan with one update in place, and returns the changed lines.
func (m *module) planChanges(t testing.TB) []string {
	t.Helper()

	out, code := m.run(t, "plan", "-detailed-exitcode", "-input=false", "-no-color")
	if code != 2 || !strings.Contains(out, "0 to add, 1 to change, 0 to destroy") {
		t.Fatalf("the plan is not one update in place (exit code %d):\n%s", code, out)
	}

	var lines []string
	for line := range strings.Lines(out) {
		line = strings.TrimSpace(line)

		isHeading := strings.HasPrefix(line, "~ resource") || line == "~ update in-place"
		if changeSign.MatchString(line) && !isHeading {
			lines = append(lines, line)
		}
	}

	return lines
}

var changeSign = regexp.MustCompile(`^[~+-] `)

func (m *module) destroy(t *testing.T) { m.must(t, "destroy", "-auto-approve", "-no-color") }
