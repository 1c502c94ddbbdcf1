package api

import (
	"encoding/json"
	"slices"
	"testing"
)

func TestCountOf(t *testing.T) {
	for _, c := range []struct {
		count       Count
		total, want int
	}{
		{"3", 12, 3}, {"3", 1, 3}, {"0", 12, 0}, {"", 12, 0}, {"many", 12, 0},
		{"25%", 12, 3}, {"25%", 13, 4}, {"1%", 2, 1}, {"100%", 7, 7}, {"0%", 12, 0}, {"25%", 0, 1},
	} {
		if got := c.count.Of(c.total); got != c.want {
			t.Errorf("%q of %d pods = %d, want %d", c.count, c.total, got, c.want)
		}
	}
}

func TestCountIsNumberOrPercentage(t *testing.T) {
	for value, isValid := range map[string]bool{
		`2`: true, `"2"`: true, `"25%"`: true, `"100%"`: true, `null`: true,
		`0`: false, `-1`: false, `1.5`: false, `1e3`: false, `99999999999999999999`: false,
		`"0%"`: false, `"101%"`: false, `"12.5%"`: false, `"25 %"`: false, `"%"`: false, `"+2"`: false,
	} {
		var spec AppSpec
		if err := json.Unmarshal([]byte(`{"image":"a","update":{"max_parallel":`+value+`}}`), &spec); err != nil {
			t.Fatalf("decode %s: %v", value, err)
		}

		if err := spec.Validate(); slices.Contains(listErrorPaths(err), "update.max_parallel") == isValid {
			t.Errorf("max_parallel = %s: got %v, want valid: %v", value, err, isValid)
		}
	}
}

func FuzzCount(f *testing.F) {
	for _, seed := range []string{`2`, `"25%"`, `"007"`, `-0`, `1.5`, `true`, `"9223372036854775807%"`} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		var count, again Count
		if json.Unmarshal([]byte(text), &count) != nil {
			return
		}

		raw, err := json.Marshal(count)
		if err != nil || json.Unmarshal(raw, &again) != nil || again != count {
			t.Fatalf("%q is encoded as %s (%v), and decoded as %q", count, raw, err, again)
		}

		if n := count.Of(MaxReplicas); n < 0 || n > maxAmountOfPods {
			t.Fatalf("%q is %d pods, want between 0 and %d", count, n, maxAmountOfPods)
		}
	})
}

func TestMinAvailableKeepsTheLastPodUnlessItMustStopFirst(t *testing.T) {
	for name, c := range map[string]struct {
		spec AppSpec
		want int
	}{
		"one replica": {AppSpec{}, 1},
		"autoscaled":  {AppSpec{Scale: &Scale{Max: 4}}, 1},
		"one wave":    {AppSpec{Replicas: new(3), Update: &Update{MaxParallel: "100%"}}, 1},
		"no replicas": {AppSpec{Replicas: new(0)}, 0},
		"no surge":    {AppSpec{Update: &Update{Surge: "0"}}, 0},
		"recreate":    {AppSpec{Update: &Update{Strategy: StrategyRecreate}}, 0},
		"stateful":    {AppSpec{Stateful: &Stateful{}}, 0},
	} {
		app := &App{Spec: c.spec, Effective: c.spec.WithDefaults(), Status: AppStatus{Desired: 1}}
		if got := MinAvailable(app); got != c.want {
			t.Errorf("%s: min_available = %d, want %d", name, got, c.want)
		}
	}
}

// TestWavesDoNotLoosenMinAvailable checks the default of min_available, and that only a number of surge pods
// reserves quota.
func TestWavesDoNotLoosenMinAvailable(t *testing.T) {
	for _, c := range []struct {
		update                Update
		minAvailable, charged int
	}{
		{Update{}, 19, 0},
		{Update{Surge: "50%"}, 19, 0},
		{Update{Surge: "4", MaxParallel: "2"}, 18, 3},
		{Update{Surge: "0%", MaxParallel: "25%"}, 15, 0},
	} {
		for _, spec := range []AppSpec{{Replicas: new(20)}, {Scale: &Scale{Max: 40}}} {
			spec.Update = &c.update
			app := &App{Spec: spec, Effective: spec.WithDefaults(), Status: AppStatus{Desired: 20}}

			if got := MinAvailable(app); got != c.minAvailable {
				t.Errorf("%+v: min_available = %d, want %d", c.update, got, c.minAvailable)
			}

			if got := app.Effective.CountChargedSurge(); got != c.charged {
				t.Errorf("%+v: %d surge pods are charged, want %d", c.update, got, c.charged)
			}
		}
	}
}
