package surface

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"
)

// document has the parts of an OpenAPI document on which clients depend.
type document struct {
	Paths map[string]map[string]struct {
		IsInternal bool `json:"x-internal"`
		Parameters []struct {
			Name, In string
			Required bool
		}
		RequestBody body
		Responses   map[string]body
	}
	Components struct{ Schemas map[string]*schema }
}

type body struct {
	Content map[string]struct{ Schema *schema } // by media type
}

type schema struct {
	Ref                  string `json:"$ref"`
	Type                 any    // a name, or a list of a name and "null"
	Enum                 []any
	Required             []string
	OneOf                []*schema
	Items                *schema
	Properties           map[string]*schema
	AdditionalProperties *schema // the values of a map
}

// OfAPI returns the operations of an OpenAPI document that are not internal, and the fields of their schemas.
func OfAPI(openAPI []byte) (Names, error) {
	var doc document
	if err := json.Unmarshal(openAPI, &doc); err != nil {
		return nil, fmt.Errorf("decode the OpenAPI document, whose schemas must allow new fields: %w", err)
	}

	w := schemaWalker{names: Names{}, schemas: doc.Components.Schemas, isVisited: map[visit]bool{}}

	for pattern, operations := range doc.Paths {
		for method, op := range operations {
			if op.IsInternal {
				continue
			}

			name := pattern + " " + strings.ToUpper(method)
			w.names[name] = Entry{Type: "operation"}

			for _, p := range op.Parameters {
				w.names[name+" "+p.Name] = Entry{p.In, p.Required}
			}

			for media, content := range op.RequestBody.Content {
				w.add(name+" "+media, content.Schema, true, true)
			}

			for status, response := range op.Responses {
				for media, content := range response.Content {
					w.add(name+" "+status+" "+media, content.Schema, false, false)
				}
			}
		}
	}

	return w.names, nil
}

// schemaWalker adds schemas to a list. A schema with a name is listed once, not at each of its uses.
type schemaWalker struct {
	names     Names
	schemas   map[string]*schema
	isVisited map[visit]bool
}

type visit struct {
	schema  string
	isInput bool
}

// add adds a value and all that it contains. Only an input can be required: a response may gain any field.
func (w schemaWalker) add(name string, s *schema, isInput, isRequired bool) {
	typeName := w.addParts(name, s, isInput)
	isRequiredInput := isInput && isRequired

	// A schema is visited as an input and as an output, in any order.
	w.names[name] = Entry{typeName, isRequiredInput || w.names[name].IsRequired}
}

// addParts adds the fields and the allowed values of a schema, and returns its type.
func (w schemaWalker) addParts(name string, s *schema, isInput bool) string {
	switch {
	case s == nil:
		return "bytes"
	case s.Ref != "":
		target := path.Base(s.Ref)
		if v := (visit{target, isInput}); !w.isVisited[v] {
			w.isVisited[v] = true
			w.add(target, w.schemas[target], isInput, false)
		}

		return target
	case s.Items != nil:
		return "list of " + w.addParts(name, s.Items, isInput)
	case s.AdditionalProperties != nil:
		return "map of " + w.addParts(name, s.AdditionalProperties, isInput)
	case s.OneOf != nil:
		var types []string
		for _, one := range s.OneOf {
			types = append(types, w.addParts(name, one, isInput))
		}

		return strings.Join(types, " or ")
	}

	for field, property := range s.Properties {
		// Requests have the schema of the whole object, but the server sets these parts.
		isSetByServer := s.Properties["spec"] != nil && (field == "status" || field == "effective")
		w.add(name+"."+field, property, isInput && !isSetByServer, slices.Contains(s.Required, field))
	}

	for _, value := range s.Enum {
		w.names[fmt.Sprint(name, "=", value)] = Entry{Type: "value"}
	}

	switch t := s.Type.(type) {
	case string:
		return t
	case []any:
		return fmt.Sprint(t[0])
	}

	return "any"
}
