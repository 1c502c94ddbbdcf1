package surface

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// OfProvider returns the types, attributes and functions of a provider, with the keys of its dynamic attributes.
func OfProvider(p *tfprotov6.GetProviderSchemaResponse) Names {
	actions := map[string]*tfprotov6.Schema{}
	for name, action := range p.ActionSchemas {
		actions[name] = action.Schema
	}

	names := Names{}

	for block, schemas := range map[string]map[string]*tfprotov6.Schema{
		"provider":  {"clusterd": p.Provider},
		"resource":  p.ResourceSchemas,
		"data":      p.DataSourceSchemas,
		"ephemeral": p.EphemeralResourceSchemas,
		"list":      p.ListResourceSchemas,
		"action":    actions,
	} {
		for name, schema := range schemas {
			names[block+" "+name] = Entry{Type: "block"}
			names.addAttributes(block+" "+name, schema.Block.Attributes)
		}
	}

	for name, function := range p.Functions {
		var parameters []string
		for _, parameter := range function.Parameters {
			parameters = append(parameters, formatType(parameter.Type))
		}

		names["function "+name] = Entry{Type: "(" + strings.Join(parameters, ", ") + ")"}
		names.addResult("function "+name+".result", function.Return.Type)
	}

	return names
}

func (n Names) addAttributes(parent string, attributes []*tfprotov6.SchemaAttribute) {
	for _, a := range attributes {
		name := parent + "." + a.Name
		entry := Entry{Type: formatType(a.ValueType()), IsRequired: a.Required}

		switch {
		case a.NestedType != nil:
			n.addAttributes(name, a.NestedType.Attributes)
		case a.Type.Is(tftypes.DynamicPseudoType):
			entry.Type = n.addKeys(name, a.Description)
		}

		if !a.Required && !a.Optional {
			entry.Type += " read-only"
		}

		n[name] = entry
	}
}

// The schema has the shape and the keys of a dynamic attribute only in its description, which hcl.DescribeKeys writes.
var (
	shapePattern = regexp.MustCompile(`(?m)An? (object|map of objects|list of objects) of:$`)
	keyPattern   = regexp.MustCompile("(?m)^((?:  )+)- `(\\w+)` \\(([\\w ]+)(, required)?\\)")
)

// addKeys adds the keys of a dynamic attribute, and returns its type.
func (n Names) addKeys(attribute, description string) string {
	shape := shapePattern.FindStringSubmatch(description)
	keys := keyPattern.FindAllStringSubmatch(description, -1)

	if shape == nil || keys == nil {
		panic("the description of the dynamic attribute " + attribute + " lists no keys")
	}

	path := []string{attribute}

	for _, key := range keys {
		path = append(path[:len(key[1])/2], key[2])
		n[strings.Join(path, ".")] = Entry{Type: strings.ToLower(key[3]), IsRequired: key[4] != ""}
	}

	return strings.TrimSuffix(shape[1], "s")
}

// addResult adds the result of a function, with its attributes if it is an object.
func (n Names) addResult(name string, t tftypes.Type) {
	n[name] = Entry{Type: formatType(t)}

	if object, ok := t.(tftypes.Object); ok {
		for attribute, attributeType := range object.AttributeTypes {
			n.addResult(name+"."+attribute, attributeType)
		}
	}
}

// formatType returns a type in the words of the documentation. It leaves out the attributes of objects, which may grow.
func formatType(t tftypes.Type) string {
	switch t := t.(type) {
	case tftypes.Object:
		return "object"
	case tftypes.List:
		return "list of " + formatType(t.ElementType)
	case tftypes.Map:
		return "map of " + formatType(t.ElementType)
	}

	if t.Is(tftypes.Bool) {
		return "boolean"
	}

	return strings.ToLower(strings.TrimPrefix(fmt.Sprint(t), "tftypes."))
}
