package client

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ReadResponses returns how the recent requests of apps and routes have ended at all edges, by object. silent is the
// number of edges that have not answered.
func (c *Client) ReadResponses(
	ctx context.Context, objects []api.Ref,
) (byObject map[api.Ref][]api.Responses, silent int, err error) {
	byObject = map[api.Ref][]api.Responses{}

	for chunk := range slices.Chunk(objects, api.MaxResponsesObjects) {
		answer, err := c.askEdges(ctx, api.ResponsesQuery{Objects: chunk})
		if err != nil {
			return nil, 0, err
		}

		silent = max(silent, len(answer.Unreachable))
		for _, item := range answer.Items {
			byObject[item.Object] = append(byObject[item.Object], item)
		}
	}

	return byObject, silent, nil
}

// ListFailingRoutes returns the routes that have lately failed too many requests at one edge or more.
func (c *Client) ListFailingRoutes(ctx context.Context) ([]api.Ref, error) {
	answer, err := c.askEdges(ctx, api.ResponsesQuery{ListFailing: true})
	return answer.Failing, err
}

// CompareFrontPages lets one edge ask two pods of an app for the front pages of its routes: one of the revision, and
// one of another. It can take api.FrontPageTimeout.
func (c *Client) CompareFrontPages(ctx context.Context, app api.Ref, revision string) ([]api.FrontPage, error) {
	var answer api.FrontPagesAnswer

	query := url.Values{"namespace": {app.Namespace}, "app": {app.Name}, "revision": {revision}}
	if err := c.Call(ctx, http.MethodGet, "/v1/front-pages", query, nil, &answer); err != nil {
		return nil, fmt.Errorf("ask an edge for the front pages of %s: %w", app, err)
	}

	return answer.Items, nil
}

func (c *Client) askEdges(ctx context.Context, query api.ResponsesQuery) (answer api.ResponsesAnswer, err error) {
	if err := c.Call(ctx, http.MethodGet, "/v1/responses", query.Encode(), nil, &answer); err != nil {
		return answer, fmt.Errorf("ask the edges for their responses: %w", err)
	}

	return answer, nil
}
