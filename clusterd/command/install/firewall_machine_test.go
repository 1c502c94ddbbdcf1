//go:build linux

package install

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestOneRoundOpensTheFirewall runs the commands of the first check in the real firewalls, for the first of two
// machines.
func TestOneRoundOpensTheFirewall(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("unshare"))

	for name, test := range map[string]struct {
		start  func(testing.TB, string) *installed.Firewall
		before string
		want   []string
	}{
		"ufw": {
			start:  installed.EnableUFW,
			before: "ufw limit 22/tcp; ufw route allow in on wg0; ufw route allow from 192.168.0.0/16; ufw allow out 53",
			want: []string{
				"to 169.254.1.1 port 53 proto udp", "route allow to 10.244.0.0/16", "allow 80,443/tcp",
				"allow from 203.0.113.2 to any port 7443,7444,7946,7947 proto tcp",
			},
		},
		"firewalld": {start: installed.StartFirewalld, want: []string{"113.2 port port=7444", "--add-source=10.244."}},
	} {
		t.Run(name, func(t *testing.T) {
			network := filepath.Join(t.TempDir(), "network")
			runShell(t, "touch "+network+"; unshare --net="+network+" true")
			t.Cleanup(func() { installed.Run(t, "", "umount", network) })

			wall := test.start(t, network)
			wall.Run(t, test.before)

			check := func() string {
				facts := wall.Run(t, inspectFunctions+"inspect_firewall")

				p := computePlan(newRequest(), cluster{}, newMachines(t, facts, ""))
				p.notes = nil
				p.checkFirewalls()

				return strings.Join(append(p.problems, p.notes...), "\n")
			}

			_, commands, _ := strings.Cut(check(), "\n")
			for _, want := range test.want {
				if !strings.Contains(commands, want) {
					t.Errorf("got the commands\n%s\nwant %q", commands, want)
				}
			}

			wall.Run(t, commands)

			if got := check(); got != "" {
				t.Errorf("got from the second check:\n%s", got)
			}
		})
	}
}
