//go:build linux

package process

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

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

// CompareFrontPages is edge.Proxy.CompareFrontPages. It is empty if no edge runs.
func (m *Manager) CompareFrontPages(
	ctx context.Context, app api.Ref, revision string,
) (answer api.FrontPagesAnswer, err error) {
	query := url.Values{"namespace": {app.Namespace}, "app": {app.Name}, "revision": {revision}}
	err = m.readFromEdge(ctx, requestFrontPages+"?"+query.Encode(), &answer)

	return answer, err
}

func (c *controlServer) serveFrontPages(w http.ResponseWriter, r *http.Request) {
	app := api.Apps.Ref(r.FormValue("namespace"), r.FormValue("app"))
	pages := c.proxy.CompareFrontPages(r.Context(), app, r.FormValue("revision"))

	_ = json.NewEncoder(w).Encode(api.FrontPagesAnswer{Items: pages}) // fails only if the agent has gone
}
