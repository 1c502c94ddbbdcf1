package console

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// rightRows is the kind of the rows with the user's rights. It is also a key of feed.pending and feed.lost.
const rightRows = "rights"

// rightSummary has what the user may do in a namespace, so that pages need not interpret the rules of roles.
type rightSummary struct {
	UID     string   `json:"uid"`     // the namespace, or * for all of them and for kinds without one
	Allowed []string `json:"allowed"` // such as "write apps", without those that * has
}

// pageVerbs are the verbs that pages ask about.
var pageVerbs = []api.Verb{api.VerbRead, api.VerbWrite, api.VerbLogs, api.VerbExec}

// listScopes returns the namespaces in which a user may apply a verb to a kind, or only "" for everywhere.
func listScopes(me api.Me, verb api.Verb, kind api.Info) []string {
	if me.Admin || me.Rules.Allows(api.RightTo(verb, kind, "", "")) {
		return []string{""}
	}

	return slices.DeleteFunc(slices.Clone(me.Namespaces), func(namespace string) bool {
		return kind.Scope != api.Namespaced || !me.Rules.Allows(api.RightTo(verb, kind, namespace, ""))
	})
}

// summarizeRights returns the rows with the rights of a user.
func summarizeRights(me api.Me) map[rowKey]any {
	allowed := map[string][]string{}

	for _, kind := range api.Kinds {
		for _, verb := range pageVerbs {
			for _, namespace := range listScopes(me, verb, kind.Info()) {
				if namespace == "" {
					namespace = api.Every
				}

				allowed[namespace] = append(allowed[namespace], string(verb)+" "+kind.Info().Plural)
			}
		}
	}

	rows := map[rowKey]any{}
	for namespace, rights := range allowed {
		rows[rowKey{kind: rightRows, id: namespace}] = rightSummary{UID: namespace, Allowed: rights}
	}

	return rows
}
