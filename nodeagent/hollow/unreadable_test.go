package hollow_test

import (
	"bytes"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// garblingWriter makes the pods of the app "garbled" undecodable in a node's stream.
type garblingWriter struct {
	http.ResponseWriter

	isOn *atomic.Bool
}

func (w garblingWriter) Write(b []byte) (int, error) {
	if !w.isOn.Load() {
		return w.ResponseWriter.Write(b)
	}

	_, err := w.ResponseWriter.Write(bytes.ReplaceAll(b, []byte(`"app":"garbled"`), []byte(`"app":[]`)))

	return len(b), err
}

func (w garblingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// expectUnreadable checks that the node's report has a text, or that there is none if the text is empty.
func (c *cluster) expectUnreadable(want string) {
	c.Helper()

	got := must(client.Of(c.client, api.Nodes).Get(c.Context(), "", "w1")).Status.Unreadable
	if !strings.Contains(got, want) || (got == "") != (want == "") {
		c.Errorf("the node reports %q as unreadable, want %q", got, want)
	}
}

// expectFirstRuns checks that the node has so many pods with a sandbox and a running container that never restarted.
func (c *cluster) expectFirstRuns(want int) {
	c.Helper()

	containers := must(c.rt.List(c.Context()))
	sandboxes := must(c.node.Network.List(c.Context()))

	if len(containers) != want || len(sandboxes) != want {
		c.Fatalf("got %d containers and %d sandboxes, want %d", len(containers), len(sandboxes), want)
	}

	for _, container := range containers {
		if container.State != runtime.Running || container.Labels["clusterd.attempt"] != "0" {
			c.Errorf("got %+v, want the first run, still running", container)
		}
	}
}

// breakCheckpoint replaces the checkpoint of a pod. The agent must be stopped.
func (c *cluster) breakCheckpoint(uid, content string) {
	c.Helper()

	if err := c.node.Store.Save(uid, []byte(content)); err != nil {
		c.Fatal(err)
	}
}

func TestPodSurvivesItsUnreadableCheckpoint(t *testing.T) {
	for name, content := range map[string]string{
		"empty":        "",
		"cut short":    `{"pod":{"meta":`,
		"another type": `{"pod":{"spec":{"init":1}}}`,
		"renamed":      `{"object":{}}`,
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(c *cluster) {
				c.create("web-1", healthy)
				c.after(time.Minute)
				uid := c.get("web-1").Meta.UID

				c.stop()
				c.breakCheckpoint(uid, content)
				c.cut.Store(true)
				c.start()
				c.after(5 * time.Minute)
				c.expectFirstRuns(1)

				if got, exists := must(c.node.Store.Load())[uid]; !exists || string(got) != content {
					t.Errorf("without a server the checkpoint is %q (exists: %t), want it unchanged", got, exists)
				}

				statuses := c.follow("web-1")
				c.cut.Store(false)
				c.after(time.Minute)
				c.expectFirstRuns(1)
				c.expectUnreadable(uid)
				statuses.expect(t, "running ready")

				c.deletePod("web-1")
				c.after(time.Minute)
				c.expectFirstRuns(0)
				c.expectUnreadable("")
			})
		})
	}
}

func TestUnreadableCheckpointIsRemovedOnceItsPodIsGone(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", nil)
		c.after(time.Minute)
		c.stop()
		c.breakCheckpoint(c.get("web-1").Meta.UID, "\x00\x00")
		c.breakCheckpoint("without-containers", "")

		c.deletePod("web-1")

		if err := c.pods.Finalize(c.Context(), "default", "web-1", ""); err != nil {
			t.Fatal(err)
		}

		c.start()
		c.after(time.Minute)
		c.expectFirstRuns(0)
		c.expectUnreadable("")

		if saved := must(c.node.Store.Load()); len(saved) > 0 {
			t.Errorf("got the checkpoints %q, want none", saved)
		}

		if _, isNeeded := c.agent.Lease(); isNeeded {
			t.Error("the node still renews its run lease, want it to expire")
		}
	})
}

// This is an upgrade to a version that reads the pod neither from the disk nor from the server.
func TestPodThatTheAgentCannotDecodeKeepsRunning(t *testing.T) {
	for name, hasCheckpoint := range map[string]bool{"with its checkpoint": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			run(t, func(c *cluster) {
				c.create("db-0", func(s *api.PodSpec) {
					s.App = "garbled"
					s.Ordinal = new(0)
					s.OnIsolation = api.StopIsolated
				})
				c.after(time.Minute)
				c.stop()

				if !hasCheckpoint {
					c.breakCheckpoint(c.get("db-0").Meta.UID, "{}")
				}

				c.garbled.Store(true)
				c.start()
				c.create("web-1", nil)
				c.after(5 * time.Minute)
				c.expectFirstRuns(2)
				c.expectUnreadable("db-0")

				c.garbled.Store(false)
				c.deletePod("db-0")
				c.after(time.Minute)
				c.expectFirstRuns(1)
				c.expectUnreadable("")
			})
		})
	}
}
