package provider

import (
	"encoding/json"
	"errors"
	"net/http"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestFindOwnership(t *testing.T) {
	first := api.NewClaim(&api.Meta{UID: "uid"}, 10)
	adopted := api.NewClaim(&api.Meta{UID: "uid", Claim: first}, 10) // in the same commit
	recreated := api.NewClaim(&api.Meta{UID: "other"}, 20)
	r := &kindResource[*api.App]{kind: api.Apps}

	for name, test := range map[string]struct {
		state, object api.Claim
		want          ownership
	}{
		"created":                          {first, first, owned},
		"replaced":                         {first, first.Next(20), superseded},
		"adopted by another state":         {first, adopted, foreign},
		"recreated by another state":       {first, recreated, foreign},
		"recreated by hand":                {recreated, "", foreign},
		"imported":                         {pendingPrefix + first, first, claimable},
		"imported without a claim":         {pendingPrefix, "", claimable},
		"imported, and taken by another":   {pendingPrefix + first, adopted, foreign},
		"imported by two, the other first": {pendingPrefix, first, foreign},
		"restored before the import":       {first, "", claimable},
		"restored before the adoption":     {adopted, first, claimable},
		"restored before the recreation":   {recreated, first, claimable},
		"restored, and replaced again":     {first.Next(20).Next(30), first.Next(1000), superseded},
	} {
		if got := r.findOwnership(test.state, &api.Meta{UID: "uid", Claim: test.object}); got != test.want {
			t.Errorf("%s: got ownership %d, want %d", name, got, test.want)
		}
	}
}

// TestDestroyDrainsNoNodeThatWasTakenOver lets another state adopt a node between the read and the drain.
func TestDestroyDrainsNoNodeThatWasTakenOver(t *testing.T) {
	adopted := &api.Node{Kind: "Node", Meta: api.Meta{Name: "w1", Claim: "theirs.2"}}

	handler := func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodGet:
			_ = json.NewEncoder(w).Encode(adopted)
		case r.URL.Query().Get("claim") == string(adopted.Meta.Claim):
			t.Error("got a write with the claim of the other state, want none")
			w.WriteHeader(http.StatusForbidden)
		default:
			w.WriteHeader(http.StatusPreconditionFailed)
			_ = json.NewEncoder(w).Encode(api.Errorf(api.Precondition, "was taken over"))
		}
	}

	r := newConfiguredResource[*api.Node](newNode, &cluster{client: client.InProcess(http.HandlerFunc(handler))})

	err := drainBeforeDeletion(t.Context(), r, &api.Node{Meta: api.Meta{Name: "w1", Claim: "ours.1"}})
	if !errors.Is(err, errForeign) {
		t.Errorf("got the error %v, want %v", err, errForeign)
	}
}
