package hollow_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// setSpared tells the node whether a pod is spared its restart, as the service controller does.
func (c *cluster) setSpared(name string, isSpared bool) {
	pod := c.get(name)
	slice := &api.Endpoints{Meta: api.Meta{Namespace: pod.Meta.Namespace, Name: name}}
	slice.Spec.Addresses = []api.Endpoint{{UID: pod.Meta.UID, Unhealthy: true, Spared: isSpared}}

	c.node.Services.Endpoints(api.WatchEvent[*api.Endpoints]{Type: api.EventPut, Object: slice})
}

func TestSparedPodWaitsForItsTurn(t *testing.T) {
	run(t, func(c *cluster) {
		var isSlow atomic.Bool

		c.node.Check = func() error {
			if isSlow.Load() {
				return errors.New("the database is slow")
			}

			return nil
		}

		c.create("next", withDefaultHealth(api.Health{HTTP: "/", Port: "80"}))
		c.create("forgotten", withDefaultHealth(api.Health{HTTP: "/", Port: "80"}))
		c.create("declared", withDefaultHealth(api.Health{Port: "80", HTTP: "/", Ready: &api.Check{HTTP: "/"}}))
		c.after(15 * time.Second)

		for _, name := range []string{"next", "forgotten", "declared"} {
			c.setSpared(name, true)
		}

		isSlow.Store(true)
		c.after(time.Minute)

		before := c.get("next").Status
		if before.Ready || before.Restarts() != 0 || !api.Deref(before.Failing).AcceptsConnections {
			t.Fatalf("while spared: %+v, want failing with an open port, and no restart", before)
		}

		if st := c.get("declared").Status; st.Failing != nil || st.Restarts() == 0 {
			t.Errorf("with health.ready: %+v, want a restart, and no report of the failing check", st)
		}

		c.setSpared("next", false)
		c.after(15 * time.Second)

		pod := c.get("next")
		if !api.HasRestartedWhileFailing(pod) || !pod.Status.Failing.Since.Equal(before.Failing.Since) {
			t.Errorf("in its turn: %+v, want a restart, and still failing since %s", pod.Status, before.Failing.Since)
		}

		isSlow.Store(false)
		c.rt.SetListening(c.mainID("next"), false)
		c.after(5 * time.Second)

		st := c.get("next").Status
		if !strings.Contains(st.Message, "the database is slow") || strings.Contains(st.Message, "refused") {
			t.Errorf("the message before it listens again is %q, want the cause of the restart", st.Message)
		}

		if api.Deref(st.Failing).AcceptsConnections {
			t.Error("a pod that refuses connections is reported as accepting them")
		}

		if st := c.get("forgotten").Status; !st.Ready || st.Failing != nil || st.Restarts() != 0 {
			t.Errorf("after the fault: %+v, want ready without a restart", st)
		}

		isSlow.Store(true)
		c.after(61 * time.Minute)

		if got := c.events("forgotten"); !strings.Contains(got, "health checks failed in a row") {
			t.Errorf("events after an hour are\n%s\nwant a restart, although the pod is still spared", got)
		}
	})
}
