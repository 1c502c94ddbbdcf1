package upgrade

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

func TestPlans(t *testing.T) {
	golden.Plans(t, "testdata", func(t *testing.T, given map[string][]byte) string {
		var s state
		if err := json.Unmarshal(given["state"], &s); err != nil {
			t.Fatal(err)
		}

		return computePlan(s).String()
	})
}
