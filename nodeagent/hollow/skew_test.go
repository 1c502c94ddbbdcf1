package hollow_test

import (
	"bytes"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// laterWriter adds a field of a later version to the pods in a node's stream.
type laterWriter struct{ http.ResponseWriter }

func (w laterWriter) Write(b []byte) (int, error) {
	_, err := w.ResponseWriter.Write(bytes.ReplaceAll(b, []byte(`"stop":{`), []byte(`"stop":{"later":true,`)))
	return len(b), err
}

func (w laterWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func TestAgentStartsNoPodWithAnUnknownField(t *testing.T) {
	run(t, func(c *cluster) {
		reported := func() string {
			return must(client.Of(c.client, api.Nodes).Get(c.Context(), "", "w1")).Status.UnknownField
		}

		c.create("runs", nil)
		c.after(10 * time.Second)

		c.stop() // a downgrade
		c.later.Store(true)
		c.start()

		c.create("new", nil)
		c.after(10 * time.Second)

		if st := c.get("runs").Status; !st.Ready || st.Restarts() > 0 {
			c.Errorf("the running pod has %+v, want it ready and not restarted", st)
		}

		st := c.get("new").Status
		cause := api.Deref(st.Fatal)

		if cause.Reason != api.ReasonUnknownField || !strings.Contains(cause.Message, "spec.stop.later") {
			c.Errorf("the new pod has the cause %+v, want one that names the field", cause)
		}

		if containers := must(c.rt.List(c.Context())); st.Phase != api.PhaseFailed || len(containers) != 1 {
			c.Errorf("the new pod is %s, and the node has %d containers, want failed and 1", st.Phase, len(containers))
		}

		if got := reported(); !strings.Contains(got, "spec.stop.later") {
			c.Errorf("the node reports %q, want the field", got)
		}

		c.deletePod("runs")
		c.deletePod("new")
		c.after(time.Minute)

		for _, pod := range []string{"runs", "new"} {
			_ = c.pods.Finalize(c.Context(), "default", pod, "") // the agent removes a pod that it has stopped
		}

		c.after(time.Second)

		if got := reported(); got != "" {
			c.Errorf("without such pods the node reports %q, want nothing", got)
		}
	})
}
