package apiserver

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
)

func TestServerInstallsOnlyWhileOthersAreIdle(t *testing.T) {
	const (
		path    = "/v1/servers/s1/maintenance"
		install = `{"id":"a","action":"install","version":"1.0.0"}`
	)

	synctest.Test(t, func(t *testing.T) {
		code := http.StatusServiceUnavailable
		phase := api.MaintenanceRunning
		other := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(code)
			fmt.Fprintf(w, `{"phase":%q}`, phase)
		})

		dir := maintenance.Dir(t.TempDir())
		queue := maintenance.NewQueue(maintenance.Server, string(dir))

		s, stop := run(t, Config{Name: "s1", Servers: handlerAgent{other}, Maintenance: queue})
		defer s.Close()
		defer stop()

		put(t, s, "/v1/nodes/w1", `{}`, 201)
		put(t, s, "/v1/servers/s2", `{"spec":{"address":"10.0.0.2:7443"}}`, 201)
		wantResponse(t, s, ann, "POST", path, install, 409, "server s2 is not healthy")

		code = http.StatusOK

		wantResponse(t, s, ann, "POST", path, install, 409, "server s2 is busy")

		phase = api.MaintenanceDone
		node := state.Identity{Role: state.RoleNode, Name: "w1"}
		server := state.Identity{Role: state.RoleServer, Name: "s2"}

		wantResponse(t, s, node, "POST", path, install, 403, "may not maintain servers")
		wantResponse(t, s, node, "POST", "/v1/nodes/w1/maintenance", install, 403, "may not maintain nodes")
		wantResponse(t, s, server, "POST", "/v1/nodes/w1/maintenance", install, 403, "may not maintain nodes")

		if _, err := dir.ReadRequest(); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("reading a refused request: got %v, want that there is none", err)
		}

		wantResponse(t, s, ann, "POST", path, install, 200, `"phase":"pending"`)

		if got, err := dir.ReadRequest(); err != nil || got.Version != "1.0.0" || got.Level != api.Level {
			t.Errorf("got the request %+v, %v, want version 1.0.0 and the level of the cluster", got, err)
		}
	})
}
