package hollow_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// writeFiles restarts the agent so that it writes the files of containers. It returns their directory in memory.
func (c *cluster) writeFiles() (memory string) {
	c.stop()
	c.node.Files = &pod.Files{
		Dir:    c.TempDir(),
		Memory: c.TempDir(),
		Hosts:  func(string, string) string { return "" },
		Resolv: func(string) string { return "" },
	}
	c.start()

	return c.node.Files.Memory
}

func addIdentity(s *api.PodSpec) {
	s.Identities = map[string]api.Identity{"vault": {Audience: "vault", TTL: "10m"}}
}

// A token is renewed at half of its lifetime. The pod keeps its last one while no server answers, also after a
// restart of the agent and a reboot, and gets a new one when a server is back.
func TestIdentityIsRenewed(t *testing.T) {
	run(t, func(c *cluster) {
		memory := c.writeFiles()
		c.create("web-1", addIdentity)
		c.after(5 * time.Second)

		uid := c.get("web-1").Meta.UID
		token := ""
		expect := func(when string, wantNew bool) {
			c.Helper()

			got := string(must(os.ReadFile(filepath.Join(memory, uid, "identity", "vault"))))
			if isNew := got != token; isNew != wantNew || !strings.HasPrefix(got, "eyJ") {
				t.Fatalf("%s: got the token %q after %q, want a new one: %t", when, got, token, wantNew)
			}

			token = got
		}

		expect("at the start", true)
		c.after(290 * time.Second)
		expect("before half of the ttl", false)
		c.after(10 * time.Second)
		expect("after half of the ttl", true)

		c.cut.Store(true)
		c.stop()
		c.start()
		c.after(11 * time.Minute)
		expect("without a server", false)

		c.stop()
		c.node.Reboot()

		if err := os.RemoveAll(filepath.Join(memory, uid)); err != nil {
			t.Fatal(err)
		}

		c.start()
		c.after(time.Minute)
		expect("after a reboot without a server", false)

		if got := c.containers(); !strings.Contains(got, "main.1=running") {
			t.Errorf("after a reboot without a server the containers are %s, want a running one", got)
		}

		c.cut.Store(false)
		c.after(time.Minute)
		expect("when a server is back", true)

		c.deletePod("web-1")
		c.after(10 * time.Minute)

		if left := must(os.ReadDir(memory)); len(left) > 0 {
			t.Errorf("after the pod was deleted, %v remains", left)
		}
	})
}

// No container starts without the pod's tokens, and the explanation has the cause.
func TestIdentityUnavailable(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			addIdentity(s)
			s.App = "" // the server signs nothing for such a pod
			s.Init = []api.Init{{Name: "migrate", Image: "nginx:1"}}
		})
		c.after(10 * time.Second)

		if got := c.containers(); got != "" {
			t.Errorf("the containers are %s, want none", got)
		}

		var why api.Explanation
		if err := c.client.Call(
			c.Context(),
			"GET",
			"/v1/namespaces/default/pods/web-1/why",
			nil,
			nil,
			&why,
		); err != nil {
			t.Fatal(err)
		}

		if len(why.Causes) == 0 || why.Causes[0].Reason != api.ReasonIdentityUnavailable ||
			!strings.Contains(why.Causes[0].Message, "one app or job") {
			t.Errorf("got the causes %+v, want identity_unavailable with the server's error", why.Causes)
		}
	})
}

// Those who may read the status of a pod get none of the tokens that it prints before a crash.
func TestIdentityTokensAreRedacted(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			addIdentity(s)
			s.Image = "toolbox"
			s.Env = map[string]string{"TOKEN": "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJ4In0.c2ln-_"}
			s.Args = []string{"env=TOKEN", "exit=3"}
		})
		c.after(30 * time.Second)

		log := strings.Join(api.Deref(c.get("web-1").Status.Fatal).Log, "\n")
		if !strings.Contains(log, "(secret)") || strings.Contains(log, "c2ln") {
			t.Errorf("the log in the cause is %q, want (secret) for the token", log)
		}
	})
}
