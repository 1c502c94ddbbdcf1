package cli

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// completionTimeout bounds how long a shell waits for names from the cluster.
const completionTimeout = 2 * time.Second

// CompleteObjects completes an object argument with names from the cluster. Without
// kinds, it completes any kind as KIND NAME or KIND/NAME. With several kinds, it
// completes these only, as KIND/NAME. With one kind, it completes names.
func (e *Env) CompleteObjects(kinds ...api.AnyKind) cobra.CompletionFunc {
	const noFiles = cobra.ShellCompDirectiveNoFileComp

	needsSlash := len(kinds) > 0
	if !needsSlash {
		kinds = api.Kinds
	}

	return func(cmd *cobra.Command, args []string, prefix string) (out []string, _ cobra.ShellCompDirective) {
		kind, name, hasSlash := strings.Cut(prefix, "/")
		switch {
		case len(args) == 1 && !needsSlash && !strings.Contains(args[0], "/"):
			return e.completeNames(cmd.Context(), args[0], "", prefix, kinds), noFiles
		case len(args) > 0:
			return nil, noFiles
		case hasSlash:
			return e.completeNames(cmd.Context(), kind, kind+"/", name, kinds), noFiles
		case len(kinds) == 1:
			return e.completeNames(cmd.Context(), kinds[0].Info().Plural, "", prefix, kinds), noFiles
		case needsSlash:
			for _, k := range kinds {
				if p := strings.ToLower(k.Info().Name) + "/"; strings.HasPrefix(p, prefix) {
					out = append(out, p)
				}
			}

			return out, noFiles | cobra.ShellCompDirectiveNoSpace
		}

		for _, k := range kinds {
			if p := k.Info().Plural; strings.HasPrefix(p, prefix) {
				out = append(out, p+"\t"+k.Info().Doc)
			}
		}

		return out, noFiles
	}
}

// completeNames returns the names of objects that begin with prefix, each after lead.
// It returns none if the cluster does not answer in time.
func (e *Env) completeNames(ctx context.Context, kind, lead, prefix string, kinds []api.AnyKind) (out []string) {
	k, err := api.Lookup(kind)
	if err != nil ||
		!slices.ContainsFunc(kinds, func(allowed api.AnyKind) bool { return allowed.Info().Name == k.Info().Name }) {
		return nil
	}

	q := Query{Kind: k}
	if k.Info().Scope == api.Namespaced {
		q.Namespace = e.Cluster.Namespace()
	}

	cl, err := e.Cluster.NewClient()
	if err != nil {
		return nil
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, completionTimeout)
	defer cancel()

	items, _, err := q.List(ctx, cl)
	if err != nil {
		return nil
	}

	for _, raw := range items {
		var o struct{ Meta api.Meta }
		if json.Unmarshal(raw, &o) == nil && strings.HasPrefix(o.Meta.Name, prefix) {
			out = append(out, lead+o.Meta.Name)
		}
	}

	return out
}
