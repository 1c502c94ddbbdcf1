package content

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPlanGolden(t *testing.T) {
	type given struct {
		Hash     string
		Age      float64            // of the current version, in seconds
		Versions map[string]float64 // ages by hash, in seconds
		Needed   []string
		UsedBy   []string
		Status   api.VersionedStatus
	}
	plantest.Golden(t, "content", func(_ *testing.T, g given) fmt.Stringer {
		s := state{
			Of:        "config/web",
			Hash:      g.Hash,
			WrittenAt: plantest.Ago(g.Age),
			Status:    g.Status,
			UsedBy:    g.UsedBy,
			Needed:    map[string]bool{},
		}
		for _, hash := range []string{"a", "b", "c", "d"} {
			if age, ok := g.Versions[hash]; ok {
				s.Versions = append(s.Versions, &api.Content{
					Meta: api.Meta{CreatedAt: plantest.Ago(age)},
					Spec: api.ContentSpec{Of: "config/web", Hash: hash, Keys: []string{"level"}},
				})
			}
		}

		for _, hash := range g.Needed {
			s.Needed[hash] = true
		}

		return computePlan(s, plantest.Now)
	})
}
