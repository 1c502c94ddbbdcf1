//go:build linux

package process

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestTrustFollowsTheRoute checks which users an agent has after each change, with a restart in between.
func TestTrustFollowsTheRoute(t *testing.T) {
	served := "" // version that the servers return; "": they fail
	servers := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if served == "" {
			w.WriteHeader(http.StatusForbidden)
		}

		_ = json.NewEncoder(w).Encode(api.Trust{Version: served})
	}))
	cfg := Config{DataDir: t.TempDir()}

	for _, step := range []struct {
		name, served string
		status       api.TrustStatus
		basic        string
		want         string
		isCurrent    bool
	}{
		{"first fetch", "1", api.TrustStatus{Version: "1"}, "users", "1", true},
		{"restart without servers", "", api.TrustStatus{Version: "1"}, "users", "1", true},
		{"rotation that is not fetched yet", "", api.TrustStatus{Version: "2"}, "users", "1", false},
		{"rotation", "2", api.TrustStatus{Version: "2"}, "users", "2", true},
		{"deletion that is not fetched yet", "", api.TrustStatus{Version: "3", Reason: api.ReasonMissingSecret}, "users", "", false},
		{"new secret", "4", api.TrustStatus{Version: "4"}, "users", "4", true},
		{"route without auth", "4", api.TrustStatus{}, "", "", true},
	} {
		served = step.served
		route := &api.Route{
			Effective: api.RouteSpec{Defaults: &api.RouteSettings{Auth: &api.RouteAuth{BasicSecret: step.basic}}},
			Status:    api.RouteStatus{Trust: step.status},
		}

		file := cfg.trustFile()
		check(t, file.load())

		all := file.fetchChanged(
			t.Context(),
			servers,
			map[string]*api.Route{"r": route},
			file.saved,
			map[string]error{},
		)
		check(t, file.save(all))

		got := api.Deref(all["r"]).Version
		if isCurrent := all["r"].isCurrent(route); got != step.want || isCurrent != step.isCurrent {
			t.Errorf(
				"%s: got version %q (current: %v), want %q (%v)",
				step.name,
				got,
				isCurrent,
				step.want,
				step.isCurrent,
			)
		}
	}
}
