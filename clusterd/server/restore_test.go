package server

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestRestoredServerIsPassiveUnlessActivated(t *testing.T) {
	t.Parallel()

	const gossip = "127.0.0.1:1"

	for _, isActivated := range []bool{false, true} {
		dir := t.TempDir()
		if err := saveRestoreNotes(dir, RestoreConfig{Activate: isActivated}); err != nil {
			t.Fatal(err)
		}

		s, _ := start(t, dir)
		testkit.Eventually(t, "the server leads", func() bool { return s.api.Role() == api.ServerLeader })

		if got := (snapshotSource{s}).Role() == api.ServerLeader; got != isActivated {
			t.Errorf("uploads snapshots: got %t, want %t", got, isActivated)
		}

		nodes := client.Of(s.system, api.Nodes)

		node, err := nodes.Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w1"}})
		if err != nil {
			t.Fatal(err)
		}

		node.Status.Gossip = gossip
		if _, err := nodes.PutStatus(t.Context(), node); err != nil {
			t.Fatal(err)
		}

		if got := slices.Contains(s.listGossipSeeds(), gossip); got != isActivated {
			t.Errorf("contacts the nodes of the snapshot: got %t, want %t", got, isActivated)
		}
	}
}
