package inspect

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// kindsWithState are the kinds whose tables have the column STATE.
var kindsWithState = []api.AnyKind{api.Apps, api.Jobs, api.Services, api.Routes, api.Volumes, api.Nodes, api.NodePools}

// stateReader reads the states that the servers give to objects, once for all tables of a command.
type stateReader struct {
	client *client.Client
	stderr io.Writer

	states   map[api.Ref]string // nil until they are read
	unlisted string             // the state of all other objects
	revision int64              // of the last write that the states take into account
	shown    map[api.Ref]string // the state in the last row of each object
}

func (c commands) newStateReader(cl *client.Client) *stateReader {
	return &stateReader{client: cl, stderr: c.Err, shown: map[api.Ref]string{}}
}

// read keeps the states of a namespace, or of all. After a failure, they are unknown.
func (r *stateReader) read(ctx context.Context, namespace string) error {
	r.states = map[api.Ref]string{}
	r.unlisted = api.StateHealthy

	status, revision, err := r.client.ReadStatusWithRevision(ctx, url.Values{"namespace": {namespace}})
	if r.revision = revision; err != nil {
		r.unlisted = "unknown"
	}

	for _, s := range status.States {
		// Without a space, it stays one column for scripts.
		r.states[s.Object] = strings.TrimSuffix(s.State+","+s.Activity, ",")
	}

	return err
}

// listOutdated returns a change for each object whose last row has another state than it has now. An app fails with
// its node, for example, without a write of the app.
func (r *stateReader) listOutdated(ctx context.Context, namespace string, known map[api.Ref]json.RawMessage) []change {
	maps.DeleteFunc(r.shown, func(ref api.Ref, _ string) bool { return known[ref] == nil })

	if len(r.shown) == 0 || r.read(ctx, namespace) != nil { // the watch itself reports an outage
		return nil
	}

	var changes []change

	for ref, shown := range r.shown {
		if shown != cmp.Or(r.states[ref], r.unlisted) {
			changes = append(changes, change{Type: api.EventPut, Revision: r.revision, Object: known[ref]})
		}
	}

	return changes
}

// forgetBefore drops states that are older than a change. Newer ones stay, so that a watch catches up with a burst of
// changes. The changes of a list have the revision 0.
func (r *stateReader) forgetBefore(revision int64) {
	if revision == 0 || r.revision < revision {
		r.states = nil
	}
}

// addColumn inserts STATE before AGE into the table of a query, if its kind has states.
func (r *stateReader) addColumn(ctx context.Context, table *output.Table, query cli.Query) {
	kind := query.Kind.Info()
	if !slices.ContainsFunc(kindsWithState, func(k api.AnyKind) bool { return k.Info().Name == kind.Name }) {
		return
	}

	if r.states == nil {
		// A failure is only printed, because the other columns still help.
		if err := r.read(ctx, query.Namespace); err != nil {
			fmt.Fprintln(output.EscapeControls(r.stderr), "The states are unknown:", cli.Message(err))
		}
	}

	name, age := slices.Index(table.Header, "NAME"), slices.Index(table.Header, "AGE")
	table.Header = slices.Insert(table.Header, age, "STATE")

	for i, row := range table.Rows {
		ref := api.Ref{Kind: kind.Name, Namespace: query.Namespace, Name: row[name]}
		if name > 0 { // a list of all namespaces begins with that column
			ref.Namespace = row[0]
		}

		r.shown[ref] = cmp.Or(r.states[ref], r.unlisted)
		table.Rows[i] = slices.Insert(row, age, r.shown[ref])
	}
}
