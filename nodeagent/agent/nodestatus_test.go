package agent

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/plugins"
)

// An agent accepts the server's correction of its status, and tries again later.
func TestCorrectedNodeStatusIsNotWrittenAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"status":{}}`) })
		a := &Agent{checks: &checks{}, peers: &peerProbe{}, drivers: &plugins.Manager{}, devices: &devices.Allocator{}}
		a.cfg.Name = "w1"
		a.cfg.Client = client.InProcess(server)
		a.cfg.Stream = &stream.Stream{}
		a.cfg.Status.OtherAddresses = []string{"10.0.0.2"}
		a.writeStatus(t.Context())

		if !a.isCurrentStatus(api.NodeStatus{}) {
			t.Error("the corrected status is not current")
		}

		time.Sleep(correctionTTL)

		if a.isCurrentStatus(api.NodeStatus{}) {
			t.Error("the corrected status is still current")
		}
	})
}
