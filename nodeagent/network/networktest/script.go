//go:build linux

package networktest

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Shell runs a script in the machine's network namespace, and returns its output.
func (m *Machine) Shell(t testing.TB, format string, args ...any) string {
	t.Helper()
	testkit.Require(t, testkit.Program("ip", "nft"))

	script := fmt.Sprintf(format, args...)

	var out []byte
	var err error
	m.Do(func() { out, err = exec.Command("sh", "-ec", script).CombinedOutput() })

	if err != nil {
		t.Fatalf("%s: %s: %v\n%s", m.Name, script, err, out)
	}

	return string(out)
}

// DropForeign makes the switches of a hub drop IPv4 packets from or to addresses outside of a
// network, like the source and destination check of a cloud. Call stop to end it.
func (m *Machine) DropForeign(t testing.TB, network string) (stop func()) {
	t.Helper()
	m.Shell(t, `nft 'table bridge cloud {
		chain check { type filter hook prerouting priority 0; ip saddr != %[1]s drop; ip daddr != %[1]s drop; }
	}'`, network)

	return func() { m.Shell(t, "nft delete table bridge cloud") }
}
