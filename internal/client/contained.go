package client

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ListContained lists the objects that are lost when a namespace is deleted: those that
// users declared, and the volumes of stateful apps. It leaves out objects that are being
// deleted already.
func ListContained(ctx context.Context, c *Client, namespace string) (refs []api.Ref, err error) {
	for _, k := range api.Kinds {
		i := k.Info()
		q := url.Values{}

		if i.Scope != api.Namespaced || i.Derived {
			continue
		}

		for more := true; more; {
			var page struct {
				Items    []struct{ Meta api.Meta }
				Continue string
			}

			err := c.Call(ctx, http.MethodGet, Path(i, namespace, ""), q, nil, &page)
			if err != nil && !api.Is(err, api.NotFound) { // a server of the previous version may not have the kind
				return nil, err
			}

			for _, o := range page.Items {
				if !o.Meta.IsDeleting() {
					refs = append(refs, api.Ref{Kind: i.Name, Namespace: namespace, Name: o.Meta.Name})
				}
			}

			q.Set("continue", page.Continue)
			more = page.Continue != ""
		}
	}

	return refs, nil
}

// CountObjects returns how many objects of each kind there are, such as "1 app,
// 2 jobs", and the names of the first ones.
func CountObjects(refs []api.Ref) (count, names string) {
	const most = 20
	var counts, first []string
	for _, k := range api.Kinds {
		n := 0
		i := k.Info()
		for _, ref := range refs {
			if ref.Kind != i.Name {
				continue
			}

			n++

			if len(first) < most {
				first = append(first, strings.ToLower(ref.Kind)+"/"+ref.Name)
			}
		}

		switch n {
		case 0:
		case 1:
			counts = append(counts, "1 "+strings.ToLower(i.Name))
		default:
			counts = append(counts, fmt.Sprintf("%d %s", n, i.Plural))
		}
	}

	names = strings.Join(first, ", ")
	if more := len(refs) - len(first); more > 0 {
		names += fmt.Sprintf(" and %d more", more)
	}

	return strings.Join(counts, ", "), names
}
