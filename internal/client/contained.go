package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ListContained lists the objects that are lost when a namespace is deleted: those that
// users declared, and the volumes of stateful apps. It leaves out objects that are being
// deleted already.
func ListContained(ctx context.Context, c *Client, namespace string) ([]api.Ref, error) {
	return ListContainedFunc(ctx, c, namespace, func(*api.Meta) bool { return true })
}

// ListContainedFunc is like ListContained, but lists only the objects that match.
func ListContainedFunc(
	ctx context.Context, c *Client, namespace string, matches func(*api.Meta) bool,
) (refs []api.Ref, err error) {
	for _, kind := range api.Kinds {
		info := kind.Info()
		if info.Scope != api.Namespaced || info.Derived {
			continue
		}

		ofKind, err := listRefs(ctx, c, info, namespace, matches)
		if err != nil {
			return nil, err
		}

		refs = append(refs, ofKind...)
	}

	return refs, nil
}

// listRefs returns the matching objects of one kind in a namespace that are not being deleted.
func listRefs(
	ctx context.Context, c *Client, kind api.Info, namespace string, matches func(*api.Meta) bool,
) (refs []api.Ref, err error) {
	query := url.Values{}

	for {
		var page struct {
			Items    []struct{ Meta api.Meta }
			Continue string
		}

		err := c.Call(ctx, http.MethodGet, Path(kind, namespace, ""), query, nil, &page)
		if api.Is(err, api.NotFound) { // during an upgrade, a server may not have the newest kinds
			return refs, nil
		}

		if err != nil {
			return nil, err
		}

		for _, object := range page.Items {
			if !object.Meta.IsDeleting() && matches(&object.Meta) {
				refs = append(refs, api.Ref{Kind: kind.Name, Namespace: namespace, Name: object.Meta.Name})
			}
		}

		if page.Continue == "" {
			return refs, nil
		}

		query.Set("continue", page.Continue)
	}
}
