package console

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	ctyjson "github.com/zclconf/go-cty/cty/json"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/declarable"
)

// serveHCL answers with the resource blocks that declare the objects of the request, one for each.
func serveHCL(w http.ResponseWriter, r *http.Request) {
	var objects []json.RawMessage
	if err := readBody(w, r, &objects); err != nil {
		respondError(w, err)
		return
	}

	blocks := make([]string, len(objects))
	for i, text := range objects {
		o, err := decodeObject(text)
		if err != nil {
			respondError(w, err)
			return
		}

		blocks[i] = hclprint.FormatResource(o)
	}

	respond(w, blocks)
}

func readBody(w http.ResponseWriter, r *http.Request, to any) error {
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if err != nil {
		return err
	}

	return json.Unmarshal(b, to)
}

func decodeObject(text []byte) (api.Any, error) {
	var head struct {
		Kind string `json:"kind"`
	}

	if err := json.Unmarshal(text, &head); err != nil {
		return nil, err
	}

	k, err := api.Lookup(head.Kind)
	if err != nil {
		return nil, err
	}

	o := k.New()
	if err := json.Unmarshal(text, o); err != nil {
		return nil, err
	}

	return o, declarable.Check(o)
}

// metaAttributes of a resource are metadata of the object, not fields of its spec.
var metaAttributes = map[string]bool{"name": true, "namespace": true, "labels": true}

// terraformAttributes of a resource only matter to Terraform.
var terraformAttributes = map[string]bool{
	"id":                true,
	"claim":             true,
	"adopt":             true,
	"wait":              true,
	"timeouts":          true,
	"on_create_failure": true,
	"unfinished":        true,
	"depends_on":        true,
	"count":             true,
	"for_each":          true,
	"provider":          true,
}

// serveParse answers with the object that a resource block declares.
func serveParse(w http.ResponseWriter, r *http.Request) {
	var text string
	if err := readBody(w, r, &text); err != nil {
		respondError(w, err)
		return
	}

	o, err := parseResource(text)
	if err != nil {
		respondError(w, err)
		return
	}

	respond(w, o)
}

// declaredObject is an object as a write sends it.
type declaredObject struct {
	Kind string                     `json:"kind"`
	Meta map[string]json.RawMessage `json:"meta"`
	Spec map[string]json.RawMessage `json:"spec"`
}

// maxBrackets protects the stack of the parser.
const maxBrackets = 10_000

// parseBlock returns the only block of a text, which must be a resource.
func parseBlock(text string) (*hclsyntax.Block, error) {
	// Each bracket may be nested in the one before it.
	if strings.Count(text, "[")+strings.Count(text, "{")+strings.Count(text, "(") > maxBrackets {
		return nil, fmt.Errorf("the block has more than %d brackets", maxBrackets)
	}

	parsed, diags := hclsyntax.ParseConfig([]byte(text), "resource", hcl.InitialPos)
	if diags.HasErrors() {
		return nil, describeDiagnostic(diags)
	}

	body, ok := parsed.Body.(*hclsyntax.Body)
	if !ok || len(body.Blocks) != 1 || body.Blocks[0].Type != "resource" || len(body.Blocks[0].Labels) != 2 {
		return nil, errors.New(`one block is needed, such as resource "clusterd_app" "web" { … }`)
	}

	return body.Blocks[0], nil
}

// parseResource returns the object that a resource block declares. All values must be literal.
func parseResource(text string) (*declaredObject, error) {
	block, err := parseBlock(text)
	if err != nil {
		return nil, err
	}

	kindName, isOurs := strings.CutPrefix(block.Labels[0], "clusterd_")

	kind, err := api.Lookup(kindName)
	if !isOurs || err != nil {
		return nil, fmt.Errorf("%s is not a resource of clusterd", block.Labels[0])
	}

	for _, nested := range block.Body.Blocks {
		if nested.Type != "lifecycle" {
			return nil, fmt.Errorf("%s is an attribute, not a block: write %s = { … }", nested.Type, nested.Type)
		}
	}

	object := &declaredObject{
		Kind: kind.Info().Name,
		Meta: map[string]json.RawMessage{},
		Spec: map[string]json.RawMessage{},
	}

	specType := reflect.TypeOf(kind.New().GetSpec()).Elem()

	for name, attribute := range block.Body.Attributes {
		switch {
		case terraformAttributes[name]:
			continue
		case metaAttributes[name]:
			object.Meta[name], err = encodeAttribute(attribute, nil)
		default:
			object.Spec[name], err = encodeAttribute(attribute, findField(specType, name))
		}

		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}

	return object, nil
}

// encodeAttribute returns the value of an attribute as JSON for a field of this type, which may be nil.
func encodeAttribute(attribute *hclsyntax.Attribute, field reflect.Type) (json.RawMessage, error) {
	value, diags := attribute.Expr.Value(nil)
	if diags.HasErrors() {
		return nil, fmt.Errorf("write the value itself instead of a reference: %w", describeDiagnostic(diags))
	}

	encoded, err := json.Marshal(ctyjson.SimpleJSONValue{Value: value})
	if err != nil {
		return nil, err
	}

	return quoteStrings(encoded, field)
}

// quoteStrings converts numbers and booleans to strings where the field requires it, as Terraform does:
// ports = { http = 80 }. An unknown field has no type.
func quoteStrings(value json.RawMessage, t reflect.Type) (json.RawMessage, error) {
	for t != nil && t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	if t == nil || t == reflect.TypeFor[api.Count]() { // a count may be a number
		return value, nil
	}

	switch t.Kind() {
	case reflect.String:
		isText := len(value) > 0 && value[0] == '"'
		if !isText && string(value) != "null" {
			return json.Marshal(string(value))
		}
	case reflect.Map, reflect.Struct:
		return quoteFields(value, t)
	case reflect.Slice:
		return quoteItems(value, t)
	}

	return value, nil
}

// quoteFields is quoteStrings for a map or a struct.
func quoteFields(value json.RawMessage, t reflect.Type) (_ json.RawMessage, err error) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(value, &fields) != nil {
		return value, nil // the API reports the wrong type
	}

	for name := range fields {
		field := findField(t, name)
		if t.Kind() == reflect.Map {
			field = t.Elem()
		}

		fields[name], err = quoteStrings(fields[name], field)
		if err != nil {
			return nil, err
		}
	}

	return json.Marshal(fields)
}

// quoteItems is quoteStrings for a slice.
func quoteItems(value json.RawMessage, t reflect.Type) (_ json.RawMessage, err error) {
	var items []json.RawMessage
	if json.Unmarshal(value, &items) != nil {
		return value, nil // the API reports the wrong type
	}

	for i := range items {
		items[i], err = quoteStrings(items[i], t.Elem())
		if err != nil {
			return nil, err
		}
	}

	return json.Marshal(items)
}

// findField returns the type of a field by its JSON name, also in embedded structs, or nil.
func findField(t reflect.Type, name string) reflect.Type {
	if t.Kind() != reflect.Struct {
		return nil
	}

	for _, f := range reflect.VisibleFields(t) {
		if tag, _, _ := strings.Cut(f.Tag.Get("json"), ","); tag == name {
			return f.Type
		}
	}

	return nil
}

func describeDiagnostic(diags hcl.Diagnostics) error {
	d := diags.Errs()[0]
	if first, ok := errors.AsType[*hcl.Diagnostic](d); ok && first.Subject != nil {
		return fmt.Errorf("line %d: %s: %s", first.Subject.Start.Line, first.Summary, first.Detail)
	}

	return d
}
