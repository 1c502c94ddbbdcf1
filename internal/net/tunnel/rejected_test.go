package tunnel

import (
	"net/http"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// A node learns from its tunnel that it needs a new certificate, whichever side has found that out.
func TestDialerReportsRejections(t *testing.T) {
	c := newCluster(t)
	identities := map[string]*pki.Identity{
		"refused by the API": c.identity(t, pki.Server, "s2"),
		"unknown authority":  newCluster(t).identity(t, pki.Node, "w1"),
	}

	c.ca.Now = func() time.Time { return time.Now().AddDate(0, -1, 0) }
	identities["expired for the server"] = c.identity(t, pki.Node, "w1")

	c.ca.Now = func() time.Time { return time.Now().AddDate(0, 1, 0) }
	identities["server expired for the node"] = c.identity(t, pki.Node, "w1")

	for name, id := range identities {
		t.Run(name, func(t *testing.T) {
			rejected := wait.NewSignal()
			runDialer(t, &Dialer{
				Addr:     c.addr,
				TLS:      id.ClientTLS(),
				Handler:  http.NotFoundHandler(),
				Rejected: rejected.Notify,
			})

			testkit.Receive(t, "the rejection is reported", (<-chan struct{})(rejected))
		})
	}
}
