package cli

import (
	"context"
	"encoding/json"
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

	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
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
			return completeKindPrefixes(prefix, kinds), noFiles | cobra.ShellCompDirectiveNoSpace
		default:
			return completePlurals(prefix, kinds), noFiles
		}
	}
}

// completeKindPrefixes returns words such as "app/" that begin with prefix.
func completeKindPrefixes(prefix string, kinds []api.AnyKind) (words []string) {
	for _, kind := range kinds {
		if word := strings.ToLower(kind.Info().Name) + "/"; strings.HasPrefix(word, prefix) {
			words = append(words, word)
		}
	}

	return words
}

// completePlurals returns words such as "apps" that begin with prefix, each with its description.
func completePlurals(prefix string, kinds []api.AnyKind) (words []string) {
	for _, kind := range kinds {
		if info := kind.Info(); strings.HasPrefix(info.Plural, prefix) {
			words = append(words, info.Plural+"\t"+info.Doc)
		}
	}

	return words
}

// completeNames returns the names of objects that begin with prefix, each after lead.
// It returns none if the cluster does not answer in time.
func (e *Env) completeNames(ctx context.Context, kind, lead, prefix string, kinds []api.AnyKind) (out []string) {
	k, err := api.Lookup(kind)
	if err != nil || !containsKind(kinds, k) {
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

// CompleteNode completes the name of a node as the first argument.
func (e *Env) CompleteNode(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	return e.CompleteObjects(api.Nodes)(cmd, nil, prefix)
}

// CompleteNamespace completes the value of --namespace.
func (e *Env) CompleteNamespace(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return e.CompleteObjects(api.Namespaces)(cmd, nil, prefix)
}
