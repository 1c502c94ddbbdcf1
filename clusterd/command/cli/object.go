package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Query selects objects of one kind.
type Query struct {
	Kind      api.AnyKind
	Namespace string // empty: all namespaces, or the kind has none
	Name      string // empty: all objects
	Filter    url.Values
}

// ParseObject reads KIND/NAME or KIND NAME from the arguments of a command. The name
// is empty if only a kind is given. An image may be named by its reference, and a domain by its host.
func ParseObject(args []string) (kind api.AnyKind, name string, err error) {
	word, name, hasSlash := strings.Cut(args[0], "/")
	switch {
	case hasSlash && len(args) > 1:
		return nil, "", Usagef("unexpected argument %q after %q: name one object", args[1], args[0])
	case !hasSlash && len(args) > 1:
		name = args[1]
	}

	kind, err = api.Lookup(word)
	if err != nil {
		return nil, "", Usage(err)
	}

	if hasSlash && name == "" {
		return nil, "", Usagef("%q has no name: use %s/<name>", args[0], word)
	}

	if kind == api.AnyKind(api.Domains) && strings.Contains(name, ".") {
		name = api.NewDomainName(strings.ToLower(name))
	}

	return kind, name, nil
}

// ParseOneObject reads the arguments of a command that changes one object.
func (e *Env) ParseOneObject(cmd *cobra.Command, args []string) (Query, error) {
	q, err := e.parseOneObject(cmd, args)

	return q, cmp.Or(err, e.checkNamespaceFlag(q.Kind, q.Name))
}

func (e *Env) parseOneObject(cmd *cobra.Command, args []string) (q Query, err error) {
	if q.Kind, q.Name, err = ParseObject(args); err != nil {
		return q, err
	}

	if q.Name == "" {
		return q, Usagef("%q has no name: use clusterd %s %s/<name>", args[0], cmd.Name(), args[0])
	}

	if q.Kind.Info().Scope == api.Namespaced {
		q.Namespace = e.Cluster.Namespace()
	}

	return q, nil
}

// checkNamespaceFlag refuses a namespace as the argument beside another one in -n. With "pause blog -n ci", the user
// means something in ci.
func (e *Env) checkNamespaceFlag(kind api.AnyKind, name string) error {
	flag := e.Cluster.NamespaceFlag()
	if kind != api.AnyKind(api.Namespaces) || flag == "" || flag == name {
		return nil
	}

	return Usagef(
		"the argument names the namespace %s, but -n names %s: to select the whole namespace %[1]s, remove -n",
		name,
		flag,
	)
}

// FindOneObject reads the arguments of a command that shows one object. It also accepts only the name of an app, job or
// pod. Unlike ParseOneObject it accepts any -n beside a namespace, because wrappers often pass one, and reading is safe.
func (e *Env) FindOneObject(cmd *cobra.Command, args []string) (q Query, err error) {
	if _, err := api.Lookup(args[0]); err == nil || len(args) > 1 || strings.Contains(args[0], "/") {
		return e.parseOneObject(cmd, args)
	}

	q.Namespace = e.Cluster.Namespace()
	q.Kind, q.Name, err = e.FindObject(cmd.Context(), args, api.Apps, api.Jobs, api.Pods)

	return q, err
}

// FindObject returns the object that the arguments of a command name, for a command that works only
// with the given kinds: KIND/NAME, KIND NAME, or only NAME. If several kinds are possible, it looks up
// which of them have an object with the name.
func (e *Env) FindObject(
	ctx context.Context, args []string, kinds ...api.AnyKind,
) (kind api.AnyKind, name string, err error) {
	if len(args) > 1 || strings.Contains(args[0], "/") {
		kind, name, err = ParseObject(args)
		if err == nil && !containsKind(kinds, kind) {
			err = Usagef("%q has the wrong kind: use %s", strings.Join(args, " "), listKinds(kinds, "/<name>"))
		}

		return kind, name, cmp.Or(err, e.checkNamespaceFlag(kind, name))
	}

	name = args[0]
	if len(kinds) == 1 {
		return kinds[0], name, e.checkNamespaceFlag(kinds[0], name)
	}

	found, err := e.findKinds(ctx, name, kinds)
	switch {
	case err != nil:
		return nil, "", err
	case len(found) == 0:
		return nil, "", missingError{kinds, e.Cluster.Namespace(), name}
	case len(found) > 1:
		return nil, "", Usagef("%q is ambiguous: use %s", name, listKinds(found, "/"+name))
	}

	return found[0], name, nil
}

func containsKind(kinds []api.AnyKind, kind api.AnyKind) bool {
	return slices.ContainsFunc(kinds, func(k api.AnyKind) bool { return k.Info().Name == kind.Info().Name })
}

// findKinds returns those of the kinds that have an object with the name. It skips kinds that the user may not read.
func (e *Env) findKinds(ctx context.Context, name string, kinds []api.AnyKind) (found []api.AnyKind, err error) {
	cl, err := e.Cluster.NewClient()
	if err != nil {
		return nil, err
	}
	defer cl.Close()

	var denied error
	for _, k := range kinds {
		query := Query{Kind: k, Namespace: e.Cluster.Namespace(), Name: name}
		_, _, err := query.List(ctx, cl)

		switch {
		case err == nil:
			found = append(found, k)
		case api.Is(err, api.Denied):
			denied = err
		case !api.Is(err, api.NotFound):
			return nil, err
		}
	}

	if len(found) == 0 {
		// denied is nil unless a kind was unreadable. The object may be of that kind, so "not found" could be wrong.
		return nil, denied
	}

	return found, nil
}

// listKinds returns the kinds in lower case, each followed by suffix, such as "app, job or pod".
func listKinds(kinds []api.AnyKind, suffix string) (text string) {
	for i, k := range kinds {
		switch {
		case i > 0 && i == len(kinds)-1:
			text += " or "
		case i > 0:
			text += ", "
		}

		text += strings.ToLower(k.Info().Name) + suffix
	}

	return text
}

// Path returns the URL path of the object, or of the collection if the query has no name.
func (q Query) Path() string { return client.Path(q.Kind.Info(), q.Namespace, q.Name) }

// Ref returns the reference of the object that the query names.
func (q Query) Ref() api.Ref {
	return api.Ref{Kind: q.Kind.Info().Name, Namespace: q.Namespace, Name: q.Name}
}

// String returns what is selected, such as "pods in namespace shop".
func (q Query) String() string {
	if q.Namespace == "" {
		return q.Kind.Info().Plural
	}

	return q.Kind.Info().Plural + " in namespace " + q.Namespace
}

// List returns the selected objects as the server encoded them, and the revision to
// watch from. A single object that does not exist is an error.
func (q Query) List(ctx context.Context, c *client.Client) (items []json.RawMessage, revision int64, err error) {
	path := q.Path()
	if q.Name != "" {
		var object json.RawMessage
		if err := c.Call(ctx, http.MethodGet, path, nil, nil, &object); err != nil {
			return nil, 0, err
		}

		var o struct{ Meta api.Meta }
		if err := json.Unmarshal(object, &o); err != nil {
			return nil, 0, fmt.Errorf("decode %s: %w", path, err)
		}

		return []json.RawMessage{object}, o.Meta.Revision, nil
	}

	params := url.Values{}
	maps.Copy(params, q.Filter)

	for {
		var page struct {
			Items    []json.RawMessage `json:"items"`
			Revision int64             `json:"revision"`
			Continue string            `json:"continue"`
		}

		if err := c.Call(ctx, http.MethodGet, path, params, nil, &page); err != nil {
			return nil, 0, err
		}

		items = append(items, page.Items...)
		if page.Continue == "" {
			return items, page.Revision, nil
		}

		params.Set("continue", page.Continue)
	}
}

// maxConflicts is how often a command reads an object again that another client has changed meanwhile.
const maxConflicts = 100

// RetryConflicts calls write again while another client changes the object between its read and its write.
func RetryConflicts(write func() error) error {
	for conflicts := 0; ; conflicts++ {
		if err := write(); !api.Is(err, api.Precondition) || conflicts == maxConflicts {
			return err
		}
	}
}
