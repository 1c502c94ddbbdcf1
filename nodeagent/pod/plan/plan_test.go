package plan

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// noon is the current time in every golden file.
var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func testPod() *api.Pod {
	three := 3

	return &api.Pod{
		Kind: "Pod",
		Meta: api.Meta{Name: "web-1", Namespace: "shop", UID: "u1"},
		Spec: api.PodSpec{
			App:  "web",
			Node: "w1",
			PodTemplate: api.PodTemplate{
				Container: api.Container{
					Image:  "nginx:1",
					CPU:    "100m",
					Memory: "64Mi",
					Ports:  map[string]api.Port{"http": "80"},
					Health: &api.Health{
						HTTP:        "/",
						Interval:    "2s",
						Timeout:     "1s",
						GracePeriod: "10s",
						Threshold:   &three,
					},
				},
				Stop: &api.Stop{GracePeriod: "10s"},
			},
		},
	}
}

// TestPlan has one golden file per situation, with these parts: pod (changes to testPod),
// record, observed and plan. Runs are called main/0 there.
func TestPlan(t *testing.T) {
	golden.Plans(t, "testdata", func(t *testing.T, given map[string][]byte) string {
		pod := testPod()
		record := Record{}
		observed := Observed{}
		for name, into := range map[string]any{"pod": pod, "record": &record, "observed": &observed} {
			b, ok := given[name]
			if !ok {
				continue
			}

			d := json.NewDecoder(bytes.NewReader(b))
			d.DisallowUnknownFields()

			if err := d.Decode(into); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}

		observed.Runs = withIDs(observed.Runs)

		return printPlan(Compute(pod, record, observed, noon))
	})
}

// withIDs gives runs that a golden file calls main/0 their ID and labels.
func withIDs(runs map[string]runtime.Status) map[string]runtime.Status {
	out := map[string]runtime.Status{}
	for key, r := range runs {
		name, attempt, _ := strings.Cut(key, "/")
		r.Labels = map[string]string{LabelContainer: name, LabelAttempt: attempt, LabelUID: "u1"}
		r.ID = RunID("u1", name, AttemptOf(r.Labels))
		out[r.ID] = r
	}

	return out
}

// messages matches the lines of a record with text for people.
var messages = regexp.MustCompile(`(?m)^\s*"message": .*\n`)

// printPlan returns the plan with its record, without messages.
func printPlan(p Plan) string {
	var b strings.Builder
	b.WriteString(p.String())

	if !p.RequeueAt.IsZero() {
		fmt.Fprintf(&b, "requeue in %s\n", p.RequeueAt.Sub(noon))
	}

	rec, err := json.MarshalIndent(p.Record, "", "  ")
	if err != nil {
		panic(err)
	}

	fmt.Fprintf(&b, "%s\n", messages.ReplaceAll(rec, nil))

	return b.String()
}

func TestBackoffBounds(t *testing.T) {
	for n := 1; n < 100; n++ {
		for _, j := range []float64{0, 0.5, 0.999} {
			d := backoff(time.Second, time.Minute, n, j)
			if d > time.Minute || d < 750*time.Millisecond {
				t.Errorf("backoff(%d, %g) = %s, want 750ms to 1m", n, j, d)
			}

			if n > 1 && backoff(time.Second, time.Minute, n, 0) < backoff(time.Second, time.Minute, n-1, 0) {
				t.Errorf("backoff shrinks at %d", n)
			}
		}
	}
}

func TestRunID(t *testing.T) {
	for name, wantPrefix := range map[string]string{
		"main":                            "u.main.3",
		"a--b":                            "u.c258cd9e8.3",
		"a-very-long-name-for-a-sidecar":  "u.c",
		"a-very-long-name-for-a-sidecar2": "u.c",
	} {
		t.Run(name, func(t *testing.T) {
			if got := RunID("u", name, 3); !strings.HasPrefix(got, wantPrefix) || len(got) > 40 {
				t.Errorf("run ID = %s, want at most 40 characters that start with %s", got, wantPrefix)
			}
		})
	}

	if RunID("u", "a-very-long-name-for-a-sidecar", 0) == RunID("u", "a-very-long-name-for-a-sidecar2", 0) {
		t.Error("two containers have the same run ID")
	}
}
