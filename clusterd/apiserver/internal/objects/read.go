package objects

import (
	"bufio"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/kinds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// serveGet handles GET of one object.
func (h *Handler) serveGet(w http.ResponseWriter, r *httpapi.Request) error {
	key, err := r.Key()
	if err != nil {
		return err
	}

	snap, err := r.Snapshot(h.Cache)
	if err != nil {
		return err
	}

	// The rights of a node depend on the object. Authorization still precedes NotFound, which would reveal names.
	o := snap.Get(key)
	if err := auth.Authorize(r.By, r.Action(api.VerbRead, o)); err != nil {
		return err
	}

	if o == nil {
		return snap.Missing(r.Ref())
	}

	setETag(w, o)
	httpapi.Respond(w, http.StatusOK, snap.Revision, hideLogLines(r.By, o).Body)

	return nil
}

// setETag sets the header ETag to the generation of an object, which If-Match accepts.
func setETag(w http.ResponseWriter, o *state.Object) {
	w.Header().Set("ETag", `"`+strconv.FormatInt(o.Meta.Generation, 10)+`"`)
}

// parseSelector returns the filters in the query of a list or watch. It rejects unknown parameters,
// because a misspelled filter would otherwise return too many objects.
func parseSelector(r *httpapi.Request) (*state.Selector, error) {
	sel := &state.Selector{
		Kind:      r.Kind,
		Namespace: r.PathValue("namespace"),
		Labels:    map[string]string{},
		Fields:    map[string]string{},
	}
	if r.Kind.Namespaced() && sel.Namespace != "" && !httpapi.IsPlausibleName(sel.Namespace) {
		return nil, api.Errorf(api.BadRequest, "%q is not a valid namespace", sel.Namespace)
	}

	if sel.Namespace == "" {
		sel.Within = auth.LimitToReadable(r.By, r.Kind)
	}

	options := []string{"limit", "continue", "watch", "from", "label", "stale"}
	if kinds.Rules.Of(r.Kind).EncodeBrief != nil {
		options = append(options, viewParam)
	}

	known := slices.Concat(options, r.Kind.Info.Indexes)
	slices.Sort(known)

	for name, values := range r.URL.Query() {
		switch {
		case !slices.Contains(known, name):
			return nil, api.Errorf(api.BadRequest, "unknown parameter %q for %s%s (supported: %s)",
				name, r.Kind.Info.Plural, strictjson.DidYouMean(name, known), strings.Join(known, ", "))
		case name == "label":
			labels, err := api.ParseLabelSelector(values)
			if err != nil {
				return nil, err
			}

			sel.Labels = labels

		case slices.Contains(options, name): // valid, but not a filter
		case values[0] == "":
			return nil, api.Errorf(api.BadRequest, "%s must not be empty", name)
		default:
			sel.Fields[name] = values[0]
		}
	}

	return sel, nil
}

// serveList handles GET of a collection. It lists objects, or watches them with ?watch=true.
func (h *Handler) serveList(w http.ResponseWriter, r *httpapi.Request) error {
	sel, err := parseSelector(r)
	if err != nil {
		return err
	}

	if err := auth.Authorize(r.By, auth.ReadAction(sel, r.By.Identity)); err != nil {
		return err
	}

	if r.Flag("watch") {
		return h.ServeWatch(w, r, sel)
	}

	encode, err := chooseEncoder(r)
	if err != nil {
		return err
	}

	limit, err := parseLimit(r)
	if err != nil {
		return err
	}

	var p page
	if token := r.URL.Query().Get("continue"); token != "" {
		p, err = h.listNextPage(r, sel, token, limit)
	} else {
		p, err = h.listFirstPage(r, sel, limit)
	}

	if err != nil {
		return err
	}

	// Flow control estimates the cost of the next list from this. A page would understate it.
	if limit == 0 {
		h.RecordListSize(r.Kind, len(p.objects))
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set(api.HeaderRevision, strconv.FormatInt(p.revision, 10))
	httpapi.RespondLarge(w, r, func(out *bufio.Writer) { writePage(out, p, encode) })

	return nil
}

// parseLimit returns the maximum number of objects in a page, or 0 for all.
func parseLimit(r *httpapi.Request) (int, error) {
	text := r.URL.Query().Get("limit")
	if text == "" {
		return 0, nil
	}

	limit, err := strconv.Atoi(text)
	if err != nil || limit < 0 {
		return 0, api.Errorf(api.BadRequest, "limit must be the maximum number of objects, or 0 for all, got %q", text)
	}

	return limit, nil
}

// writePage writes the response to a list. It ignores errors, which mean that the client has
// disconnected.
func writePage(out *bufio.Writer, p page, encode encoder) {
	_, _ = out.WriteString(`{"items":[`)

	for i, o := range p.objects {
		if i > 0 {
			_, _ = out.WriteString(",\n")
		}

		if _, err := out.Write(encode(o, out.AvailableBuffer())); err != nil {
			return
		}
	}

	fmt.Fprintf(out, `],"revision":%d`, p.revision)

	if p.next != "" {
		fmt.Fprintf(out, `,"continue":%q`, p.next)
	}

	_, _ = out.WriteString("}\n")
}

// page is a part of a list. All pages of a list show the same revision.
type page struct {
	objects  []*state.Object
	revision int64
	next     string // continue token of the next page, empty on the last one
}

// add appends o, and reports whether it did. If the page is full, add sets the continue token
// instead. A limit of 0 means no limit.
func (p *page) add(o *state.Object, limit int) bool {
	if limit > 0 && len(p.objects) == limit {
		p.next = formatContinueToken(p.revision, p.objects[limit-1].Key)
		return false
	}

	p.objects = append(p.objects, o)

	return true
}

// formatContinueToken returns the token of the page that follows the key after, at a revision.
func formatContinueToken(revision int64, after string) string {
	return base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, "%d %s", revision, after))
}

// parseContinueToken is the reverse of formatContinueToken.
func parseContinueToken(token string) (revision int64, after string, isValid bool) {
	raw, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		return 0, "", false
	}

	number, after, hasKey := strings.Cut(string(raw), " ")
	revision, err = strconv.ParseInt(number, 10, 64)

	return revision, after, hasKey && err == nil && revision > 0
}

// listFirstPage lists objects from the cache.
func (h *Handler) listFirstPage(r *httpapi.Request, sel *state.Selector, limit int) (page, error) {
	snap, err := r.Snapshot(h.Cache)
	if err != nil {
		return page{}, err
	}

	p := page{revision: snap.Revision}
	eachSelected(snap, sel, func(o *state.Object) bool { return p.add(o, limit) })

	return p, nil
}

// storePageSize is the number of objects that listNextPage reads from the store at once.
const storePageSize = 500

// listNextPage continues a list at the revision of its first page. It reads from the store, because
// the cache has only the latest revision. Any server can therefore continue the list.
func (h *Handler) listNextPage(r *httpapi.Request, sel *state.Selector, token string, limit int) (page, error) {
	prefix := sel.Kind.Prefix(sel.Namespace)

	revision, after, isValid := parseContinueToken(token)
	if !isValid || !strings.HasPrefix(after, prefix) {
		return page{}, api.Errorf(api.BadRequest, "continue is not a token of this list: list again without it")
	}

	p := page{revision: revision}
	for {
		stored, err := h.Store.List(r.Context(), store.Range{
			Prefix:   prefix,
			After:    after,
			Limit:    storePageSize,
			Revision: revision,
		})
		if errors.Is(err, store.ErrCompacted) {
			return page{}, api.Errorf(api.Gone, "the continue token has expired: list again without it")
		}

		if err != nil {
			return page{}, err
		}

		for _, e := range stored.Entries {
			o, err := state.Decode(e)
			if err != nil {
				return page{}, err
			}

			after = e.Key

			if !sel.Matches(o) {
				continue
			}

			if isAdded := p.add(o, limit); !isAdded {
				return p, nil
			}
		}

		if !stored.More {
			return p, nil
		}
	}
}

// viewParam is the query parameter that selects how lists and watches return objects.
const viewParam = "view"

// encoder returns the JSON of an object in a response. It may use the empty buffer for it.
type encoder func(o *state.Object, buffer []byte) []byte

func encodeWhole(o *state.Object, _ []byte) []byte { return o.Body }

// chooseEncoder returns the encoder for a list or watch.
func chooseEncoder(r *httpapi.Request) (encoder, error) {
	encodeBrief := kinds.Rules.Of(r.Kind).EncodeBrief

	switch v := r.URL.Query().Get(viewParam); {
	case v == "":
		return func(o *state.Object, _ []byte) []byte { return hideLogLines(r.By, o).Body }, nil
	case v == "brief" && encodeBrief != nil:
		return encodeBrief, nil
	default:
		return nil, api.Errorf(api.BadRequest, "view must be \"brief\" or empty, got %q", v)
	}
}
