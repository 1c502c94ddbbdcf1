package debug

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// objectList has the objects of one kind, or the recorded changes.
type objectList struct {
	kind   string // name; empty for the changes
	file   string
	path   string
	query  url.Values
	items  []json.RawMessage // with redacted fields, but not yet with redacted messages
	isRead bool              // at least one page has arrived
}

func newObjectLists() (lists []*objectList) {
	for _, kind := range api.Kinds {
		info := kind.Info()

		lists = append(lists, &objectList{
			kind:  info.Name,
			file:  "objects/" + info.Plural + ".json",
			path:  client.Path(info, "", ""),
			query: url.Values{"limit": {"500"}},
		})
	}

	return append(lists, &objectList{
		file:  "changes.json",
		path:  "/v1/changes",
		query: url.Values{"limit": {"1000"}, "since": {"168h"}},
	})
}

// readObjects reads all pages of a list. It keeps as many objects as fit into a share of the archive. The redactor also
// sees the objects that do not fit, because it must know their values to remove them from logs.
func (c *collector) readObjects(ctx context.Context, list *objectList) error {
	// One large kind must leave room for the others, and for the logs.
	room := c.archive.maxSize / 8

	for {
		var page struct {
			Items    []json.RawMessage `json:"items"`
			Continue string            `json:"continue"`
		}

		if err := c.client.Call(ctx, http.MethodGet, list.path, list.query, nil, &page); err != nil {
			return err
		}

		list.isRead = true

		for _, item := range page.Items {
			redacted, err := c.redactor.redactFields(list.kind, item)
			if err != nil {
				return err
			}

			room -= int64(len(redacted))
			if room >= 0 {
				list.items = append(list.items, redacted)
			}
		}

		if page.Continue == "" {
			break
		}

		list.query.Set("continue", page.Continue)
	}

	if room < 0 {
		c.archive.addMissing(list.file, errNoRoom)
	}

	return nil
}

// writeObjects adds a list to the archive, in the format of clusterd get -o json.
func (c *collector) writeObjects(list *objectList) {
	if !list.isRead {
		return // runTasks has listed the file as missing; an empty one would claim that there are no objects
	}

	for i, item := range list.items {
		redacted, err := c.redactor.redactMessages(item)
		if err != nil {
			c.archive.addMissing(list.file, err)
			return
		}

		list.items[i] = redacted
	}

	var text bytes.Buffer
	if err := output.PrintJSON(&text, output.NewList(list.items)); err != nil {
		c.archive.addMissing(list.file, err)
		return
	}

	c.archive.add(list.file, text.Bytes())
}

// listMembers returns the servers, then the nodes with problems, then the other nodes.
func listMembers(lists []*objectList) []member {
	var servers, failing, ready []member

	for _, s := range decodeItems(lists, api.Servers) {
		servers = append(servers, member{api.Servers.Info(), s.Meta.Name, s.Status.Version, string(s.Status.Role)})
	}

	for _, n := range decodeItems(lists, api.Nodes) {
		node := member{api.Nodes.Info(), n.Meta.Name, n.Status.Version, string(n.Status.Health.Verdict)}

		if n.Status.Health.Schedulable() {
			ready = append(ready, node)
		} else {
			failing = append(failing, node)
		}
	}

	return slices.Concat(servers, failing, ready)
}

// decodeItems returns the objects of a kind.
func decodeItems[O api.Any](lists []*objectList, kind *api.Kind[O]) (all []O) {
	i := slices.IndexFunc(lists, func(list *objectList) bool { return list.kind == kind.Name })

	for _, item := range lists[i].items {
		object := kind.Make()
		_ = json.Unmarshal(item, object) // a field of another type leaves the others usable

		all = append(all, object)
	}

	return all
}
