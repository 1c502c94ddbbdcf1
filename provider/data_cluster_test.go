package provider

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/cloudinit"
)

// newElectingCluster returns a cluster whose only server reports that it is the leader after a delay.
func newElectingCluster(delay time.Duration) *cluster {
	reportsAt := time.Now().Add(delay)

	return &cluster{client: client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		server := &api.Server{
			Meta:   api.Meta{Name: "s1"},
			Spec:   api.ServerSpec{Address: "10.0.0.1:7443"},
			Status: api.ServerStatus{Role: api.ServerVoter, Version: "v0.1.0"},
		}
		if time.Now().After(reportsAt) {
			server.Status.Role = api.ServerLeader
		}

		var list api.List[*api.Server]
		if strings.HasSuffix(r.URL.Path, "/servers") {
			list.Items = append(list.Items, server)
		}

		_ = json.NewEncoder(w).Encode(list)
	}))}
}

func TestVersionOfTheClusterRightAfterAnElection(t *testing.T) {
	for name, c := range map[string]struct {
		delay time.Duration
		want  string
	}{
		"the leader reports late": {2 * time.Second, "0.1.0"},
		"no leader reports":       {time.Hour, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var config cloudinit.Config

				join := &joinResource{cluster: newElectingCluster(c.delay)}
				if _, err := join.renderUserData(t.Context(), &config); config.Version != c.want {
					t.Errorf("clusterd_join: got the version %q and %v, want %q", config.Version, err, c.want)
				}

				var diags diag.Diagnostics
				if view := readCluster(t.Context(), newElectingCluster(c.delay), nil, &diags); view.Version != c.want {
					t.Errorf("clusterd_cluster: got the version %q and %v, want %q", view.Version, diags, c.want)
				}
			})
		})
	}
}
