//go:build linux

package node

import (
	"path/filepath"
	"reflect"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// TestFrozenFiles has the formats with exported types, because each further package would unpack the archives again.
func TestFrozenFiles(t *testing.T) {
	frozen.Each(t, "node", func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeFiles[journal.Record](t, a, "node/runtime/journal/*")
		frozen.DecodeFiles[volume.Label](t, a, "node/volumes/*/volume.json")

		if a.IsComplete {
			frozen.DecodeFiles[lease.Lease](t, a, "node-run/lease")
			frozen.DecodeFiles[choice.Runtime](t, a, "node-run/runtime.json")
			frozen.DecodeFiles[maintenance.Request](t, a, "*/maintenance-request.json")
		}
	})
}

func TestFrozenMembership(t *testing.T) {
	frozen.Each(t, "node/cluster.json", func(t *testing.T, a *frozen.Archive) {
		want := frozen.DecodeFiles[membership.Membership](t, a, "node/cluster.json")[0]

		got, err := membership.Load(filepath.Dir(a.Extract(t, "node/cluster.json")))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got the membership %+v (error %v), want %+v", got, err, want)
		}

		identity, err := pki.LoadIdentity(a.Extract(t, membership.IdentityDir("node")))
		if err != nil {
			t.Fatal(err)
		}

		if got := identity.ID(); got != (pki.ID{Role: pki.Node, Name: want.Name}) {
			t.Errorf("the certificate is that of %s, want node %s", got, want.Name)
		}
	})
}
