package provider

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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
