package api

import (
	"encoding/json"
	"testing"
)

func TestAnAppKeepsTheDefaultsOfAnEarlierVersion(t *testing.T) {
	const declared = `{"image":"a:1","health":{"tcp":true},"ports":{"http":"80"},` +
		`"sidecars":{"log":{"image":"b:1","health":{"tcp":true},"ports":{"log":"81"}}}}`

	// Each function turns an effective spec of this version into one of the earlier version.
	timeouts := func(s *AppSpec) {
		s.Health.Timeout = "7s"
		s.Sidecars["log"].Health.Timeout = "7s"
	}
	unchanged := func(*AppSpec) {}

	for name, tc := range map[string]struct {
		earlier, write, want func(*AppSpec)
	}{
		"changed default":     {timeouts, func(s *AppSpec) { s.Replicas = new(2) }, timeouts},
		"with new pods, too":  {timeouts, func(s *AppSpec) { s.Image = "a:2" }, timeouts},
		"new default":         {func(s *AppSpec) { s.Pull = "" }, unchanged, func(s *AppSpec) { s.Pull = "" }},
		"new default object":  {func(s *AppSpec) { s.Stop = nil }, unchanged, func(s *AppSpec) { s.Stop = nil }},
		"outside of the pods": {func(s *AppSpec) { s.Update.Surge = "1" }, unchanged, func(s *AppSpec) { s.Update.Surge = "1" }},
		"a declared value wins": {
			timeouts,
			func(s *AppSpec) { s.Health.Timeout = defaultCheckTimeout },
			func(s *AppSpec) { s.Sidecars["log"].Health.Timeout = "7s" },
		},
		"a removed object stays away": {
			timeouts,
			func(s *AppSpec) { s.Sidecars = nil },
			func(s *AppSpec) { s.Health.Timeout = "7s" },
		},
		"a default follows its cause": {
			func(s *AppSpec) { s.Update.Surge = "1" },
			func(s *AppSpec) { s.PerNode = new(true) },
			unchanged,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var app App
			if err := json.Unmarshal([]byte(declared), &app.Spec); err != nil {
				t.Fatal(err)
			}

			app.Effective = app.Spec.Resolve(&Defaults{Memory: "1Gi"}, map[string]string{"a:1": "sha256:1"})
			tc.earlier(&app.Effective)

			next := Clone(app.Spec)
			tc.write(&next)

			want := next.Resolve(nil, nil)
			tc.want(&want)

			gotJSON, _ := json.Marshal(app.Resolve(next, nil))
			wantJSON, _ := json.Marshal(want)

			if string(gotJSON) != string(wantJSON) {
				t.Errorf("got\n%s\nwant\n%s", gotJSON, wantJSON)
			}
		})
	}
}
