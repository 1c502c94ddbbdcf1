//go:build !race

package provider_test

import (
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"
	"github.com/zclconf/go-cty/cty/convert"
	"github.com/zclconf/go-cty/cty/function"
	"github.com/zclconf/go-cty/cty/function/stdlib"
	ctyjson "github.com/zclconf/go-cty/cty/json"
	"github.com/zclconf/go-cty/cty/msgpack"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
)

// declaration is a block of an example that declares a resource, data source or ephemeral resource of the provider.
type declaration struct {
	source string // file and line
	mode   string // resource, data or ephemeral
	kind   string // such as clusterd_app
	// arguments has the types of literals. What only Terraform can evaluate is unknown.
	arguments cty.Value
}

// listDeclarations returns the different declarations in examples, testdata and the guides.
func listDeclarations(t *testing.T) []declaration {
	t.Helper()

	all := readDeclarations(t, listFiles(t, baseline.Manual{}, "examples", "provider/testdata", "docs/guides"))
	if len(all) == 0 {
		t.Fatal("no examples found")
	}

	return all
}

// readDeclarations returns the different declarations in configurations, their tests, and guides.
func readDeclarations(t *testing.T, files []string) (all []declaration) {
	t.Helper()

	roots := map[string][]*hclsyntax.Block{} // by directory or guide

	add := func(root, file string, line int, text string) {
		roots[root] = append(roots[root], parseBlocks(t, file, line, text)...)
	}

	for _, file := range files {
		switch {
		case strings.HasSuffix(file, ".tf"):
			add(filepath.Dir(file), file, 1, readFile(t, file))
		case strings.HasSuffix(file, ".tftest.hcl"): // it has the variables of its module
			add(filepath.Dir(filepath.Dir(file)), file, 1, readFile(t, file))
		case strings.HasSuffix(file, ".md"):
			for _, b := range guidetest.Blocks(t, file) {
				if b.Language == "hcl" && strings.Contains(b.Text, ` "clusterd_`) {
					add(file, file, b.Line+1, b.Text)
				}
			}
		}
	}

	seen := map[string]bool{}

	for _, root := range slices.Sorted(maps.Keys(roots)) {
		for _, d := range evaluateRoot(roots[root]) {
			if key := d.mode + d.kind + d.arguments.GoString(); !seen[key] {
				seen[key] = true
				all = append(all, d)
			}
		}
	}

	return all
}

func listFiles(t *testing.T, manual baseline.Manual, dirs ...string) (files []string) {
	t.Helper()

	for _, dir := range dirs {
		err := filepath.WalkDir(manual.Path(dir), func(file string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Name() == ".terraform" {
				return fs.SkipDir
			}

			files = append(files, file)

			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	return files
}

// parseBlocks returns the blocks of a text that starts at a line of a file.
func parseBlocks(t *testing.T, file string, line int, text string) []*hclsyntax.Block {
	t.Helper()

	parsed, diags := hclsyntax.ParseConfig([]byte(text), file, hcl.Pos{Line: line, Column: 1})
	if diags.HasErrors() {
		t.Fatal(diags)
	}

	return parsed.Body.(*hclsyntax.Body).Blocks
}

// evaluateRoot evaluates the blocks of a module with its variables, its locals, and the arguments of its resources.
func evaluateRoot(blocks []*hclsyntax.Block) (all []declaration) {
	scope := &hcl.EvalContext{
		Variables: map[string]cty.Value{},
		Functions: map[string]function.Function{"merge": stdlib.MergeFunc, "concat": stdlib.ConcatFunc},
	}

	define := func(group string, values map[string]cty.Value) {
		if others, ok := scope.Variables[group]; ok {
			maps.Insert(values, maps.All(others.AsValueMap()))
		}

		scope.Variables[group] = cty.ObjectVal(values)
	}

	// The first definition wins, and later blocks may refer to earlier ones.
	for _, mode := range []string{"variables", "variable", "locals", "ephemeral", "data", "resource"} {
		for _, b := range blocks {
			if b.Type != mode {
				continue
			}

			values := evaluateArguments(b, scope)

			switch {
			case mode == "variables":
				define("var", values)
			case mode == "locals":
				define("local", values)
			case mode == "variable":
				if value, ok := values["default"]; ok {
					define("var", map[string]cty.Value{b.Labels[0]: value})
				}
			case strings.HasPrefix(b.Labels[0], "clusterd_"):
				arguments := toLiteral(cty.ObjectVal(values))
				source := fmt.Sprintf("%s:%d", b.TypeRange.Filename, b.TypeRange.Start.Line)
				all = append(all, declaration{source: source, mode: mode, kind: b.Labels[0], arguments: arguments})

				define(b.Labels[0], map[string]cty.Value{b.Labels[1]: arguments})
			}
		}
	}

	return all
}

func evaluateArguments(b *hclsyntax.Block, scope *hcl.EvalContext) map[string]cty.Value {
	if b.Body.Attributes["count"] != nil { // the variables may be invalid for a resource that they turn off
		scope = nil
	}

	values := map[string]cty.Value{}

	for name, attribute := range b.Body.Attributes {
		if !slices.Contains([]string{"count", "for_each", "depends_on", "provider"}, name) {
			values[name], _ = attribute.Expr.Value(scope) // unknown where it fails
		}
	}

	return values
}

// transform replaces each known value in v, its elements first.
func transform(v cty.Value, replace func(cty.Path, cty.Value) cty.Value) cty.Value {
	v, _ = cty.Transform(v, func(at cty.Path, v cty.Value) (cty.Value, error) {
		if v.IsNull() || !v.IsKnown() {
			return v, nil
		}

		return replace(at, v), nil
	})

	return v
}

// replaceAt replaces the value at a path.
func replaceAt(v cty.Value, at cty.Path, with cty.Value) cty.Value {
	return transform(v, func(p cty.Path, v cty.Value) cty.Value {
		if p.Equals(at) {
			return with
		}

		return v
	})
}

// toLiteral converts maps to objects, and lists to tuples. Their elements can then change their types.
func toLiteral(v cty.Value) cty.Value {
	return transform(v, func(_ cty.Path, v cty.Value) cty.Value {
		switch {
		case v.Type().IsMapType():
			return cty.ObjectVal(v.AsValueMap())
		case v.Type().IsListType():
			return cty.TupleVal(v.AsValueSlice())
		}

		return v
	})
}

// toCollections converts the objects in arguments to maps, and tuples to lists, where a typed variable could.
func toCollections(arguments cty.Value) cty.Value {
	return transform(arguments, func(at cty.Path, v cty.Value) cty.Value {
		for _, t := range []cty.Type{cty.Map(cty.DynamicPseudoType), cty.List(cty.DynamicPseudoType)} {
			if converted, err := convert.Convert(v, t); err == nil && len(at) > 0 {
				return converted
			}
		}

		return v
	})
}

// listValues returns the known values at any depth below v, collections included.
func listValues(v cty.Value) (paths []cty.Path, values []cty.Value) {
	for at, v := range cty.DeepValues(v) {
		if len(at) > 0 && v.IsKnown() && !v.IsNull() {
			paths = append(paths, at.Copy())
			values = append(values, v)
		}
	}

	return paths, values
}

// wireFormat converts the arguments of one type of declaration as Terraform does.
type wireFormat struct {
	t      *testing.T
	schema tftypes.Type
	object cty.Type
}

// getSchemaOf returns the schema of a declaration's type, or nil if the provider has no such type.
func (p *plugin) getSchemaOf(d declaration) *tfprotov6.Schema {
	return map[string]map[string]*tfprotov6.Schema{
		"resource":  p.schema.ResourceSchemas,
		"data":      p.schema.DataSourceSchemas,
		"ephemeral": p.schema.EphemeralResourceSchemas,
	}[d.mode][d.kind]
}

func (p *plugin) getWireFormat(d declaration) wireFormat {
	p.t.Helper()

	schema := p.getSchemaOf(d).ValueType()

	text, err := schema.MarshalJSON() //nolint:staticcheck // no other function converts a type
	if err != nil {
		p.t.Fatal(err)
	}

	object, err := ctyjson.UnmarshalType(text)
	if err != nil {
		p.t.Fatal(err)
	}

	return wireFormat{t: p.t, schema: schema, object: object}
}

// complete converts arguments to the types of the schema, and adds the missing attributes as null.
func (w wireFormat) complete(arguments cty.Value) cty.Value {
	w.t.Helper()

	all := map[string]cty.Value{}
	for name, t := range w.object.AttributeTypes() {
		all[name] = cty.NullVal(t)
	}

	for name, v := range arguments.AsValueMap() {
		converted, err := convert.Convert(v, w.object.AttributeType(name))
		if err != nil {
			w.t.Fatalf("%s: %v", name, err)
		}

		all[name] = converted
	}

	return cty.ObjectVal(all)
}

// encode returns arguments as Terraform sends them.
func (w wireFormat) encode(arguments cty.Value) *tfprotov6.DynamicValue {
	w.t.Helper()

	packed, err := msgpack.Marshal(w.complete(arguments), w.object)
	if err != nil {
		w.t.Fatal(err)
	}

	return &tfprotov6.DynamicValue{MsgPack: packed}
}

// send returns arguments as the provider gets them.
func (w wireFormat) send(arguments cty.Value) tftypes.Value {
	w.t.Helper()

	v, err := w.encode(arguments).Unmarshal(w.schema)
	if err != nil {
		w.t.Fatal(err)
	}

	return v
}

// receive returns a state as Terraform gets it.
func (w wireFormat) receive(state tftypes.Value) cty.Value {
	w.t.Helper()

	packed, err := tfprotov6.NewDynamicValue(w.schema, state)
	if err != nil {
		w.t.Fatal(err)
	}

	v, err := msgpack.Unmarshal(packed.MsgPack, w.object)
	if err != nil {
		w.t.Fatal(err)
	}

	return v
}
