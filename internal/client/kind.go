package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// Kind reads and writes the objects of one kind.
//
// Go compiles its methods again in each package that uses a kind. So it has only those that most callers need: the
// others are functions, such as Watch and Follow, or belong to Editor.
type Kind[O api.Any] struct {
	client   *Client
	kind     *api.Kind[O]
	digests  map[string]string // of images by reference; see WithDigests
	accepted []string          // undone images; see WithDigests
}

// Of returns a typed client for the objects of kind k.
func Of[O api.Any](c *Client, k *api.Kind[O]) *Kind[O] { return &Kind[O]{client: c, kind: k} }

// Editor adds what programs need that change specs for users: plans, claims, digests of images, and raw specs.
type Editor[O api.Any] struct{ Kind[O] }

// Edit returns an Editor for the objects of kind k.
func Edit[O api.Any](c *Client, k *api.Kind[O]) *Editor[O] { return &Editor[O]{*Of(c, k)} }

// Path returns the URL path of an object, or of the whole collection when name is empty.
func Path(i api.Info, namespace, name string) string {
	p := "/v1/"
	if i.Scope == api.Namespaced && namespace != "" {
		p += "namespaces/" + url.PathEscape(namespace) + "/"
	}

	p += i.Plural
	if name != "" {
		p += "/" + url.PathEscape(name)
	}

	return p
}

func (k *Kind[O]) path(namespace, name string) string {
	return Path(api.Info{Scope: k.kind.Scope, Plural: k.kind.Plural}, namespace, name)
}

// Get returns one object.
func (k *Kind[O]) Get(ctx context.Context, namespace, name string) (O, error) {
	o := k.kind.Make()
	return resultOrZero(o, k.client.Call(ctx, http.MethodGet, k.path(namespace, name), nil, nil, o))
}

// getWithRevision returns one object, and the revision of the snapshot that it was read from. A watch can start
// there, whereas the object's own revision may be compacted.
func getWithRevision[O api.Any](ctx context.Context, k *Kind[O], meta *api.Meta) (o O, revision int64, err error) {
	req := Request{Method: http.MethodGet, Path: k.path(meta.Namespace, meta.Name)}

	resp, err := k.client.Do(ctx, req)
	if err != nil {
		return o, 0, err
	}

	found := k.kind.Make()
	if err := k.client.readResponse(ctx, req, resp, found); err != nil {
		return o, 0, err
	}

	// The object's own revision is the fallback if a proxy has removed the header with that of the snapshot.
	return found, max(readRevision(resp), found.GetMeta().Revision), nil
}

// Filter selects objects for a list or watch: "label" → "k=v", or an index of the kind,
// such as "node" → "w1".
type Filter = url.Values

// By returns a Filter with one index or label.
func By(key, value string) Filter { return Filter{key: {value}} }

// List returns the objects of a namespace, or of all namespaces when it is empty, sorted by
// name, and the revision of the snapshot. It reads all pages.
func (k *Kind[O]) List(ctx context.Context, namespace string, filter Filter) ([]O, int64, error) {
	q := url.Values{}
	maps.Copy(q, filter)

	var items []O
	for {
		var page api.List[O]
		if err := k.client.Call(ctx, http.MethodGet, k.path(namespace, ""), q, nil, &page); err != nil {
			return nil, 0, err
		}

		items = append(items, page.Items...)
		if page.Continue == "" {
			return items, page.Revision, nil
		}

		q.Set("continue", page.Continue)
	}
}

func (k *Kind[O]) put(ctx context.Context, o O, sub string, h http.Header) (O, error) {
	return k.send(ctx, o.GetMeta(), sub, h, nil, o.WithKind(k.kind.Name))
}

// resultOrZero returns the result, or the zero value if err is set.
func resultOrZero[O any](result O, err error) (O, error) {
	if err != nil {
		var none O
		return none, err
	}

	return result, nil
}

// send writes body to the object that meta names, or to a subresource of it. meta must be from the read on which the
// write is based, if there was one.
func (k *Kind[O]) send(
	ctx context.Context,
	meta *api.Meta,
	sub string,
	h http.Header,
	query url.Values,
	body any,
) (O, error) {
	if sub == "" { // a subresource does not write the spec
		if err := meta.CheckSpecIsKnown(); err != nil {
			return resultOrZero(k.kind.Make(), err)
		}

		query = addDigests(query, k.digests, k.accepted...)
	}

	out := k.kind.Make()
	req := Request{Method: http.MethodPut, Path: k.path(meta.Namespace, meta.Name) + sub, Header: h, Query: query}
	err := k.client.call(ctx, req, body, out)

	return resultOrZero(out, err)
}

// Create stores a new object. It fails if an object with this name exists.
func (k *Kind[O]) Create(ctx context.Context, o O) (O, error) {
	return k.put(ctx, o, "", http.Header{"If-None-Match": {"*"}})
}

// Put creates o, or replaces spec and labels of the existing object in any generation.
func (k *Kind[O]) Put(ctx context.Context, o O) (O, error) {
	return k.put(ctx, o, "", nil)
}

// Replace replaces spec and labels if the object still has this generation.
func (k *Kind[O]) Replace(ctx context.Context, o O, generation int64) (O, error) {
	return k.put(ctx, o, "", ifMatch(generation))
}

func ifMatch(generation int64) http.Header {
	return http.Header{"If-Match": {strconv.FormatInt(generation, 10)}}
}

// PutStatus replaces the status of o, except for parts that have another writer. If o has a
// UID, an object with the same name and another UID stays unchanged (api.Precondition).
func (k *Kind[O]) PutStatus(ctx context.Context, o O) (O, error) {
	return k.put(ctx, o, "/status", nil)
}

// PutPart replaces one part of the status, such as "health" of a node. It sends only that
// part: an older server may not know other fields.
func (k *Kind[O]) PutPart(ctx context.Context, o O, part string) (O, error) {
	body, err := selectPart(k.kind.Name, o, part)
	if err != nil {
		return resultOrZero(o, err)
	}

	return k.send(ctx, o.GetMeta(), "/"+part, nil, nil, body)
}

// selectPart returns the body of a request with only the metadata of o, and one part of its status.
func selectPart(kind string, o api.Any, part string) (map[string]any, error) {
	var status map[string]json.RawMessage

	encoded, err := json.Marshal(o.GetStatus())
	if err == nil {
		err = json.Unmarshal(encoded, &status)
	}

	if err != nil {
		return nil, fmt.Errorf("encode the %s of %s: %w", part, o.WithKind(kind).Ref(), err)
	}

	maps.DeleteFunc(status, func(key string, _ json.RawMessage) bool { return key != part })

	return map[string]any{"kind": kind, "meta": o.GetMeta(), "status": status}, nil
}

// Delete deletes an object. Kinds with a finalizer are only marked as deleted. An empty uid
// matches any object with this name.
func (k *Kind[O]) Delete(ctx context.Context, namespace, name, uid string) error {
	q := url.Values{}
	if uid != "" {
		q.Set("uid", uid)
	}

	return k.client.Call(ctx, http.MethodDelete, k.path(namespace, name), q, nil, nil)
}

// Finalize removes an object that is marked as deleted.
func (k *Kind[O]) Finalize(ctx context.Context, namespace, name, uid string) error {
	query := url.Values{"final": {"true"}, "uid": {uid}}
	return k.client.Call(ctx, http.MethodDelete, k.path(namespace, name), query, nil, nil)
}

// Watch yields all changes after revision from, and bookmarks. It ends with an error when
// the stream breaks. After api.Gone, list again. Events of unknown types, which newer
// servers send, are skipped.
func Watch[O api.Any](
	ctx context.Context, k *Kind[O], namespace string, filter Filter, from int64,
) iter.Seq2[api.WatchEvent[O], error] {
	return watch(ctx, k, Request{Path: k.path(namespace, ""), Query: filter}, from)
}

// watch is Watch for the collection and the filters of a request.
func watch[O api.Any](ctx context.Context, k *Kind[O], req Request, from int64) iter.Seq2[api.WatchEvent[O], error] {
	return func(yield func(api.WatchEvent[O], error) bool) {
		q := url.Values{"watch": {"true"}, "from": {strconv.FormatInt(from, 10)}}
		maps.Copy(q, req.Query)

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		resp, err := k.client.Do(ctx, Request{Method: http.MethodGet, Path: req.Path, Query: q, Header: req.Header})
		if err != nil {
			yield(api.WatchEvent[O]{}, err)
			return
		}
		defer resp.Body.Close()

		read := wire.Stream(resp.Body)
		for {
			var line json.RawMessage
			var event api.WatchEvent[O]

			err := read(&line)
			if err == nil {
				err = wire.Receive(line, &event, k.client.Versions())
			}

			switch {
			case err != nil && ctx.Err() != nil:
				err = ctx.Err()
			case errors.Is(err, io.EOF):
				err = api.Errorf(api.Unready, "watch of %s ended", k.kind.Plural)
			case err != nil:
				err = api.Errorf(api.Unready, "watch of %s broke: %s", k.kind.Plural, err)
			case event.Type == api.EventError && event.Error == nil:
				err = api.Errorf(api.Unready, "watch of %s failed without a cause", k.kind.Plural)
			case event.Type == api.EventError:
				err = k.client.explainWatchEnd(event.Error)
			}

			if err != nil {
				yield(api.WatchEvent[O]{}, err)
				return
			}

			if !isKnownEvent(event) {
				continue
			}

			if !yield(event, nil) {
				return
			}
		}
	}
}

// isKnownEvent reports whether an event is a bookmark, or a put or delete with its object.
func isKnownEvent[O api.Any](event api.WatchEvent[O]) bool {
	switch event.Type {
	case api.EventBookmark:
		return true
	case api.EventPut, api.EventDelete:
		return !event.Object.IsNil()
	default:
		return false
	}
}
