package job

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestHistoryIsBounded(t *testing.T) {
	for name, c := range map[string]struct {
		schedule    string
		bytes, want int
	}{
		"small":            {"@daily", 10, 10},
		"large":            {"@daily", api.MaxWorkloadBytes * 3 / 4, 2},
		"without schedule": {"", 10, 0},
	} {
		job := &api.Job{Spec: api.JobSpec{Schedule: c.schedule}}
		job.Spec.Env = map[string]string{"A": strings.Repeat("a", c.bytes)}

		for plans := range 30 {
			job.Meta.Generation = int64(1 + plans/2)
			job.Status.History = recordGeneration(job, map[string]string{"config/a": "1", "secret/b": "2"})
		}

		if got := len(job.Status.History); got != c.want {
			t.Errorf("%s: got %d entries, want %d", name, got, c.want)
		}

		for i, entry := range job.Status.History {
			if want := int64(15 - i); entry.Generation != want || len(entry.Contents) != 1 {
				t.Errorf("%s: got generation %d with %v, want %d with only the config",
					name, entry.Generation, entry.Contents, want)
			}
		}
	}
}
