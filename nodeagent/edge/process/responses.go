//go:build linux

package process

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ReadResponses returns how the recent requests at the edge have ended. It is empty if no edge runs.
func (m *Manager) ReadResponses(ctx context.Context, query api.ResponsesQuery) (answer api.ResponsesAnswer, err error) {
	err = m.readFromEdge(ctx, requestResponses+"?"+query.Encode().Encode(), &answer)
	return answer, err
}

func (c *controlServer) serveResponses(w http.ResponseWriter, r *http.Request) {
	query, err := api.ParseResponsesQuery(r.URL.Query())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	_ = json.NewEncoder(w).Encode(c.proxy.ReadResponses(query)) // fails only if the agent has gone
}
