package apiserver

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// OpenAPI returns the OpenAPI 3.1 document of the API. It is generated from the routes and
// the Go types.
func OpenAPI() ([]byte, error) {
	s := &Server{}
	described := s.describe()

	// Later versions add fields, which a generated client must accept. describe forbids them, so that tests find the
	// fields of a response that the document lacks.
	for _, schema := range described.Components.Schemas.Map() {
		schema.AdditionalProperties = nil
	}

	document, err := json.MarshalIndent(described, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode the OpenAPI document: %w", err)
	}

	return append(document, '\n'), nil
}

// serveOpenAPI serves GET /v1/openapi.json.
func (s *Server) serveOpenAPI(w http.ResponseWriter, _ *request) error {
	b, err := s.openapi()
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", "application/json")
	w.Write(b)

	return nil
}

// describer generates the schemas of all routes.
type describer struct {
	registry huma.Registry
	names    map[reflect.Type]string // schema names of the kinds
	problem  *huma.Schema
}

func newDescriber() *describer {
	d := &describer{names: map[reflect.Type]string{}}
	taken := map[string]bool{}
	for _, k := range state.Kinds {
		d.names[k.Info.Object] = k.Info.Name
		taken[k.Info.Name] = true
	}

	d.registry = huma.NewMapRegistry("#/components/schemas/", func(t reflect.Type, hint string) string {
		if t.Kind() == reflect.Pointer {
			t = t.Elem()
		}

		if name, ok := d.names[t]; ok {
			return name
		}

		name := huma.DefaultSchemaNamer(t, hint)
		name = strings.ToUpper(name[:1]) + name[1:]
		if taken[name] {
			name += "Entry" // the type Event is an entry of the kind Event
		}

		return name
	})
	d.registry.RegisterTypeAlias(reflect.TypeFor[api.Count](), reflect.TypeFor[countSchema]())

	// Here and below, true allows a $ref in place of the schema, and "" is the name hint for unnamed types.
	d.problem = d.registry.Schema(reflect.TypeFor[api.Error](), true, "")

	return d
}

// describe returns the OpenAPI document of all routes.
func (s *Server) describe() *huma.OpenAPI {
	d := newDescriber()

	doc := &huma.OpenAPI{
		OpenAPI: "3.1.0",
		Info: &huma.Info{
			Title:   "clusterd",
			Version: "v1",
			Description: "All objects have kind, meta, spec, effective and status, " +
				"and all kinds have the same operations. " +
				"Errors have the media type application/problem+json (RFC 9457). " +
				"Their field errors lists the violations with the paths of the fields. " +
				"Responses may gain fields. Operations with x-internal may change in any release.",
		},
		Paths: map[string]*huma.PathItem{},
		Components: &huma.Components{
			Schemas: d.registry,
			SecuritySchemes: map[string]*huma.SecurityScheme{
				"token":       {Type: "http", Scheme: "bearer", Description: "Token of a user: ct_<id>_<secret>."},
				"certificate": {Type: "mutualTLS", Description: "Client certificate of a node or server."},
			},
		},
		Security: []map[string][]string{{"token": {}}, {"certificate": {}}},
	}

	for _, k := range api.Kinds {
		doc.Tags = append(doc.Tags, &huma.Tag{Name: k.Info().Plural, Description: k.Info().Doc})
	}

	for _, rt := range s.routes() {
		rt.Pattern = strings.Replace(rt.Pattern, "...}", "}", 1) // OpenAPI has no parameters for the rest of a path

		item := doc.Paths[rt.Path()]
		if item == nil {
			item = &huma.PathItem{}
			doc.Paths[rt.Path()] = item
		}

		op := d.describeOperation(rt)
		switch rt.Method() {
		case http.MethodGet:
			item.Get = op
		case http.MethodPut:
			item.Put = op
		case http.MethodPost:
			item.Post = op
		case http.MethodDelete:
			item.Delete = op
		}
	}

	return doc
}

var pathParam = regexp.MustCompile(`\{(\w+)\}`)

func (d *describer) describeOperation(rt httpapi.Route) *huma.Operation {
	op := &huma.Operation{
		OperationID: operationID(rt),
		Summary:     rt.Summary,
		Parameters:  describeParameters(rt),
	}
	if rt.Kind != nil {
		op.Tags = []string{rt.Kind.Info.Plural}
	}

	if rt.Internal {
		op.Extensions = map[string]any{"x-internal": true}
	}

	if rt.Public {
		// An empty requirement overrides the document's default, and allows anonymous requests.
		op.Security = []map[string][]string{{}}
	}

	if rt.In != nil || rt.Body != "" {
		op.RequestBody = &huma.RequestBody{
			Required: true,
			Content:  d.describeContent(rt.In, cmp.Or(rt.Body, "application/json")),
		}
	}

	op.Responses = d.describeResponses(rt)

	return op
}

// describeParameters returns the parameters in the path, the query and the headers of a route.
func describeParameters(rt httpapi.Route) (all []*huma.Param) {
	for _, match := range pathParam.FindAllStringSubmatch(rt.Path(), -1) {
		all = append(all, &huma.Param{Name: match[1], In: "path", Required: true, Schema: newTextSchema()})
	}

	for _, p := range rt.Query {
		all = append(all, &huma.Param{Name: p.Name, In: "query", Description: p.Doc, Schema: newTextSchema()})
	}

	for _, p := range rt.Header {
		all = append(all, &huma.Param{Name: p.Name, In: "header", Description: p.Doc, Schema: newTextSchema()})
	}

	return all
}

// countSchema describes api.Count, which has two types in JSON.
type countSchema struct{}

func (countSchema) Schema(huma.Registry) *huma.Schema {
	return &huma.Schema{OneOf: []*huma.Schema{{Type: huma.TypeInteger}, {Type: huma.TypeString, Pattern: `^[0-9]+%?$`}}}
}

func newTextSchema() *huma.Schema { return &huma.Schema{Type: huma.TypeString} }

// describeResponses returns the responses of a route by status code.
func (d *describer) describeResponses(rt httpapi.Route) map[string]*huma.Response {
	success := &huma.Response{Description: "Success"}
	switch {
	case rt.List:
		success.Content = map[string]*huma.MediaType{
			"application/json":     {Schema: d.describeList(rt.Out)},
			"application/x-ndjson": {Schema: d.describeChange(rt.Out)},
		}
	case rt.Out != nil || rt.Media != "":
		success.Content = d.describeContent(rt.Out, cmp.Or(rt.Media, "application/json"))
	}

	responses := map[string]*huma.Response{}
	responses[strconv.Itoa(cmp.Or(rt.Status, http.StatusOK))] = success

	// A route that accepts If-None-Match can create its object.
	if slices.Contains(rt.Header, httpapi.IfAbsentHeader) {
		responses[strconv.Itoa(http.StatusCreated)] = &huma.Response{
			Description: "Created",
			Content:     success.Content,
		}
	}

	responses["default"] = &huma.Response{
		Description: "Description of the error, and how to fix it",
		Content:     map[string]*huma.MediaType{"application/problem+json": {Schema: d.problem}},
	}

	// Callers who have not authenticated are not told the revision of the store.
	if !rt.Public {
		revision := &huma.Param{Description: "Store revision of the state in the response.", Schema: newTextSchema()}
		for _, r := range responses {
			r.Headers = map[string]*huma.Param{api.HeaderRevision: revision}
		}
	}

	return responses
}

func (d *describer) describeContent(t reflect.Type, media string) map[string]*huma.MediaType {
	m := &huma.MediaType{}
	if t != nil {
		m.Schema = d.registry.Schema(t, true, "")
	}

	return map[string]*huma.MediaType{media: m}
}

// describeList returns the schema of a list.
func (d *describer) describeList(t reflect.Type) *huma.Schema {
	return &huma.Schema{
		Type:     huma.TypeObject,
		Required: []string{"items", "revision"},
		Properties: map[string]*huma.Schema{
			"items": {Type: huma.TypeArray, Items: d.registry.Schema(t, true, "")},
			"revision": {
				Type:        huma.TypeInteger,
				Format:      "int64",
				Description: "Store revision of the list. A watch from this revision misses no change.",
			},
			"continue": {
				Type:        huma.TypeString,
				Description: "Value of the parameter continue for the next page. Missing on the last page.",
			},
		},
	}
}

// describeChange returns the schema of one line of a watch.
func (d *describer) describeChange(t reflect.Type) *huma.Schema {
	return &huma.Schema{
		Type:     huma.TypeObject,
		Required: []string{"type", "revision"},
		Properties: map[string]*huma.Schema{
			"type": {
				Type: huma.TypeString,
				Enum: []any{
					string(api.EventPut), string(api.EventDelete), string(api.EventBookmark), string(api.EventError),
				},
				Description: "put: the object was created or changed. delete: it was deleted. " +
					"bookmark: all changes up to the revision have been sent. error: the watch ends.",
			},
			"revision": {
				Type:   huma.TypeInteger,
				Format: "int64",
				Description: "Store revision of the change. " +
					"One transaction may change several objects at the same revision. " +
					"To continue an interrupted watch, use the revision of the last bookmark, " +
					"or the revision of the last change minus one.",
			},
			"object": d.registry.Schema(t, true, ""),
			"error":  d.problem,
		},
	}
}

// operationID returns a unique and stable ID, such as put-namespaced-apps-one-status.
// The empty cases only keep the IDs short: these are unique without those parts of the path.
func operationID(rt httpapi.Route) string {
	id := strings.ToLower(rt.Method())
	for part := range strings.SplitSeq(strings.TrimPrefix(rt.Path(), "/v1"), "/") {
		switch {
		case part == "":
		case part == "namespaces" && strings.Contains(rt.Path(), "{namespace}"):
		case part == "{namespace}":
			id += "-namespaced"
		case part == "{name}":
			id += "-one"
		case slices.Contains([]string{"{hash}", "{port}", "{path}"}, part):
		default:
			id += "-" + strings.ReplaceAll(part, ".", "-")
		}
	}

	return id
}
