//go:build !race

package provider_test

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
)

// testKeepRun checks that the configuration that clusterd run prints adopts the running objects and changes nothing.
func testKeepRun(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	w := newWorkspace(t, c.provider(), c.Env())
	for file, args := range map[string]string{
		"web.tf":   "nginx:1.27 --port 80 --replicas 2 --env A=1 --env B=${b} -- -g $(A)",
		"dns.tf":   "coredns:1 --port 53/udp",
		"queue.tf": "worker:1 --name queue",
	} {
		w.write(file, c.runCommand(t, "run -n "+ns+" "+args))
	}

	w.run(0, "fmt", "-check", "-diff")

	out := w.run(0, "plan")
	if !isOnlyImport(out, 5) {
		t.Errorf("the configuration of clusterd run plans changes:\n%s", out)
	}

	w.run(0, "apply", "-auto-approve")
	w.run(0, "plan", "-detailed-exitcode")
	w.run(0, "destroy", "-auto-approve")
}

// runCommand runs clusterd with arguments that are separated by spaces, and returns its output.
func (c *cluster) runCommand(t *testing.T, args string) string {
	t.Helper()

	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	var errOut bytes.Buffer

	cmd := exec.CommandContext(t.Context(), program)
	cmd.Stderr = &errOut
	cmd.Env = append(os.Environ(), clusterdArgs+"="+args)
	for k, v := range c.Env() {
		cmd.Env = append(cmd.Env, k+"="+v)
	}

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("clusterd %s: %v\n%s", args, err, errOut.String())
	}

	return string(out)
}
