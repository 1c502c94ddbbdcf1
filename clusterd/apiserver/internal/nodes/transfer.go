package nodes

import (
	"net/http"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// transferOperations are the requests of package nodeagent/volume/move.
var transferOperations = []string{"open", "pull", "hashes", "write", "sync", "finish"}

// ServeTransfer answers POST …/volumes/{name}/transfer/{operation}. It passes a request of the source of a move on
// to the target, since nodes accept no connections from each other. Each request is checked against the latest
// state, so a source reaches only that node, for that volume, and only until the attempt has ended.
func (m *Manager) ServeTransfer(w http.ResponseWriter, r *httpapi.Request) error {
	o, _, err := r.FindLatest(m.Cache)
	if err != nil {
		return err
	}

	move := state.MoveOf(o)
	operation := r.PathValue("operation")

	switch {
	case r.By.Role != state.RoleNode || r.By.Name != move.ActiveSource():
		return api.Errorf(api.Denied, "only the source node of a move can send data of the volume")
	case !move.IsUnderway() || r.URL.Query().Get("move") != move.ID:
		return state.Conflict(api.Precondition, r.Ref(), "this attempt to move it has ended")
	case !slices.Contains(transferOperations, operation):
		return api.Errorf(api.NotFound, "a transfer has no operation %.40q", operation)
	}

	client, err := m.getAgentClient(r.Ref(), move.To)
	if err != nil {
		return err
	}

	m.forward(w, r, agentRequest{
		subject: r.Ref(),
		node:    move.To,
		client:  client,
		path:    "/v1/volumes/" + r.Ref().Namespace + "/" + r.Ref().Name + "/transfer/" + operation,
	})

	return nil
}
