package hcl

import (
	"fmt"
	"reflect"
	"strings"

	dataschema "github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// BuildAttributes returns the attributes for the fields of an API type. Names and
// descriptions are the same, structs are objects, and maps are maps. There are no blocks,
// and objects are in a list only if their order matters, so a plan shows exactly what changes.
// Null means the server's default. The server stores the default with the object, so a new
// default in a later version changes no running app.
//
// Objects are dynamic attributes, which the decoder checks. In a typed nested object
// Terraform silently drops unknown keys: a misspelt max_parallel would start a rollout
// with the default.
func BuildAttributes(t reflect.Type) map[string]schema.Attribute {
	out := map[string]schema.Attribute{}
	for _, f := range listFields(t) {
		out[f.name] = buildAttribute(f)
	}

	return out
}

func buildAttribute(f field) schema.Attribute {
	goType := indirect(f.goType)
	doc := f.doc
	optional := !f.required
	switch {
	case goType.Kind() == reflect.String, goType == timeType:
		return schema.StringAttribute{MarkdownDescription: doc, Required: f.required, Optional: optional}
	case goType.Kind() == reflect.Bool:
		return schema.BoolAttribute{MarkdownDescription: doc, Required: f.required, Optional: optional}
	case goType.Kind() == reflect.Int:
		// The decoder reports a value such as 1.5. The framework would report a provider bug.
		return schema.NumberAttribute{MarkdownDescription: doc, Required: f.required, Optional: optional}
	case goType.Kind() == reflect.Slice && goType.Elem().Kind() == reflect.String:
		return schema.ListAttribute{
			MarkdownDescription: doc,
			Required:            f.required,
			Optional:            optional,
			ElementType:         types.StringType,
		}
	case goType.Kind() == reflect.Map && goType.Elem().Kind() == reflect.String:
		return schema.MapAttribute{
			MarkdownDescription: doc,
			Required:            f.required,
			Optional:            optional,
			ElementType:         types.StringType,
		}
	case goType.Kind() == reflect.Map && goType.Elem().Kind() == reflect.Int:
		return schema.MapAttribute{
			MarkdownDescription: doc,
			Required:            f.required,
			Optional:            optional,
			ElementType:         types.NumberType,
		}
	case goType == reflect.TypeFor[map[string][]string]():
		return schema.MapAttribute{
			MarkdownDescription: doc,
			Required:            f.required,
			Optional:            optional,
			ElementType:         types.ListType{ElemType: types.StringType},
		}
	case isNested(goType):
		return schema.DynamicAttribute{
			MarkdownDescription: doc + " " + DescribeKeys(goType),
			Required:            f.required,
			Optional:            optional,
		}
	}

	panic(fmt.Sprintf("field %s: type %s has no equivalent in HCL", f.name, goType))
}

func indirect(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}

	return t
}

// isNested reports whether t is an object, or a map or list of objects.
func isNested(t reflect.Type) bool {
	if t.Kind() == reflect.Map || t.Kind() == reflect.Slice {
		t = t.Elem()
	}

	return t.Kind() == reflect.Struct
}

// DescribeKeys returns the documentation of an object's keys, or of the keys of the objects
// in a map or list, as a nested list in Markdown.
func DescribeKeys(t reflect.Type) string { return describeKeys(t, 1) }

func describeKeys(t reflect.Type, depth int) string {
	var b strings.Builder

	switch t.Kind() {
	case reflect.Map:
		b.WriteString("A map of objects of:")
		t = t.Elem()
	case reflect.Slice:
		b.WriteString("A list of objects of:")
		t = t.Elem()
	default:
		b.WriteString("An object of:")
	}

	for _, f := range listFields(t) {
		in := indirect(f.goType)
		need := ""
		if f.required {
			need = ", required"
		}

		fmt.Fprintf(&b, "\n%s- `%s` (%s%s) %s", strings.Repeat("  ", depth), f.name, hclTypeName(in), need, f.doc)

		if isNested(in) {
			b.WriteString(" " + describeKeys(in, depth+1))
		}
	}

	return b.String()
}

// countType is the type of fields that take a number or a percentage.
var countType = reflect.TypeFor[api.Count]()

// hclTypeName returns the name that the registry uses for a type.
func hclTypeName(t reflect.Type) string {
	if t == countType {
		return "Number or String"
	}

	switch t.Kind() {
	case reflect.String:
		return "String"
	case reflect.Bool:
		return "Boolean"
	case reflect.Int:
		return "Number"
	case reflect.Slice:
		return "List of " + hclTypeName(t.Elem())
	case reflect.Map:
		return "Map of " + hclTypeName(t.Elem())
	}

	return "Object"
}

// BuildDataAttributes returns the computed attributes of a data source. Users do not set
// them, so nested objects are typed.
func BuildDataAttributes(t reflect.Type) map[string]dataschema.Attribute {
	out := map[string]dataschema.Attribute{}
	for _, f := range listFields(t) {
		out[f.name] = buildDataAttribute(f)
	}

	return out
}

func buildDataAttribute(f field) dataschema.Attribute {
	goType := indirect(f.goType)
	doc := f.doc
	switch {
	case goType.Kind() == reflect.String:
		return dataschema.StringAttribute{MarkdownDescription: doc, Computed: true}
	case goType.Kind() == reflect.Bool:
		return dataschema.BoolAttribute{MarkdownDescription: doc, Computed: true}
	case goType.Kind() == reflect.Int:
		return dataschema.Int64Attribute{MarkdownDescription: doc, Computed: true}
	case goType.Kind() == reflect.Slice && goType.Elem().Kind() == reflect.String:
		return dataschema.ListAttribute{MarkdownDescription: doc, Computed: true, ElementType: types.StringType}
	case goType.Kind() == reflect.Map && goType.Elem().Kind() == reflect.String:
		return dataschema.MapAttribute{MarkdownDescription: doc, Computed: true, ElementType: types.StringType}
	case goType.Kind() == reflect.Map && goType.Elem().Kind() == reflect.Int:
		return dataschema.MapAttribute{MarkdownDescription: doc, Computed: true, ElementType: types.Int64Type}
	case goType.Kind() == reflect.Map && goType.Elem().Kind() == reflect.Struct:
		nested := dataschema.NestedAttributeObject{Attributes: BuildDataAttributes(goType.Elem())}
		return dataschema.MapNestedAttribute{MarkdownDescription: doc, Computed: true, NestedObject: nested}
	case goType.Kind() == reflect.Struct:
		return dataschema.SingleNestedAttribute{
			MarkdownDescription: doc,
			Computed:            true,
			Attributes:          BuildDataAttributes(goType),
		}
	}

	panic(fmt.Sprintf("field %s: type %s has no equivalent in HCL", f.name, goType))
}
