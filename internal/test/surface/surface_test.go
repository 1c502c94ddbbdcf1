package surface

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
)

// input is an attribute, a key of a dynamic attribute, a flag, a variable or a JSON field.
type input struct {
	name       string
	isNumber   bool
	isRequired bool
}

// listers return the names of a provider, a program, a module or an API that has the inputs.
var listers = map[string]func(*testing.T, []input) Names{
	"attribute": func(_ *testing.T, inputs []input) Names {
		var attributes []*tfprotov6.SchemaAttribute
		for _, in := range inputs {
			attributes = append(attributes, &tfprotov6.SchemaAttribute{
				Name:     in.name,
				Type:     choose(in.isNumber, tftypes.Number, tftypes.String),
				Required: in.isRequired,
				Optional: !in.isRequired,
			})
		}

		return listResource(attributes...)
	},
	"nested key": func(_ *testing.T, inputs []input) Names {
		description := "Checks. An object of:\n  - `live` (Object) Restarts. An object of:"
		for _, in := range inputs {
			description += fmt.Sprintf("\n    - `%s` (%s%s) Text.",
				in.name, choose(in.isNumber, "Number", "String"), choose(in.isRequired, ", required", ""))
		}

		return listResource(&tfprotov6.SchemaAttribute{
			Name:        "health",
			Type:        tftypes.DynamicPseudoType,
			Optional:    true,
			Description: description,
		})
	},
	"flag": func(t *testing.T, inputs []input) Names {
		get := &cobra.Command{Use: "get KIND"}
		for _, in := range inputs {
			if in.isNumber {
				get.Flags().Int(in.name, 0, "")
			} else {
				get.Flags().String(in.name, "", "")
			}

			if in.isRequired {
				mustSucceed(t, get.MarkFlagRequired(in.name))
			}
		}

		root := &cobra.Command{Use: "clusterd"}
		root.AddCommand(get)

		return OfCommands(root)
	},
	"variable": func(t *testing.T, inputs []input) Names {
		var text []byte
		for _, in := range inputs {
			text = fmt.Appendf(text, "variable %q {\ntype = %s\n%s\n}\n",
				in.name, choose(in.isNumber, "number", "string"), choose(in.isRequired, "", "default = null"))
		}

		names, err := OfModules(fstest.MapFS{"examples/modules/web/variables.tf": {Data: text}})
		mustSucceed(t, err)

		return names
	},
	"JSON field": func(t *testing.T, inputs []input) Names { return listAPI(t, "spec", false, inputs) },
}

func listResource(attributes ...*tfprotov6.SchemaAttribute) Names {
	return OfProvider(&tfprotov6.GetProviderSchemaResponse{
		Provider:        &tfprotov6.Schema{Block: &tfprotov6.SchemaBlock{}},
		ResourceSchemas: map[string]*tfprotov6.Schema{"app": {Block: &tfprotov6.SchemaBlock{Attributes: attributes}}},
	})
}

// listAPI returns the names of an API that writes an object with the fields in one of its parts.
func listAPI(t *testing.T, part string, isInternal bool, fields []input) Names {
	var properties, required []string

	for _, f := range fields {
		properties = append(
			properties,
			fmt.Sprintf(`%q: {"type": %q}`, f.name, choose(f.isNumber, "integer", "string")),
		)

		if f.isRequired {
			required = append(required, `"`+f.name+`"`)
		}
	}

	names, err := OfAPI(fmt.Appendf(nil, `{
		"paths": {"/apps": {"put": {"x-internal": %t,
			"requestBody": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/App"}}}}}}},
		"components": {"schemas": {
			"App": {"type": "object", "properties": {"spec": {}, %q: {"$ref": "#/components/schemas/Part"}}},
			"Part": {"type": "object", "properties": {%s}, "required": [%s]}}}}`,
		isInternal, part, strings.Join(properties, ","), strings.Join(required, ",")))
	mustSucceed(t, err)

	return names
}

func choose[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}

	return no
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func TestOnlyIncompatibleChangesBreak(t *testing.T) {
	image := input{name: "image", isRequired: true}
	port := input{name: "port"}

	for kind, list := range listers {
		for change, test := range map[string]struct {
			inputs []input
			want   string
		}{
			"unchanged":          {[]input{image, port}, ""},
			"added":              {[]input{image, port, {name: "user"}}, ""},
			"no longer required": {[]input{{name: "image"}, port}, ""},
			"renamed":            {[]input{image, {name: "ports"}}, "port is gone"},
			"another type":       {[]input{image, {name: "port", isNumber: true}}, "port was string"},
			"now required":       {[]input{image, {name: "port", isRequired: true}}, "port is now required"},
			"added as required":  {[]input{image, port, {name: "user", isRequired: true}}, "user is now required"},
		} {
			t.Run(kind+" "+change, func(t *testing.T) {
				released := parse(list(t, []input{image, port}).String())

				got := strings.Join(findBreaks(released, list(t, test.inputs)), "\n")
				if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
					t.Errorf("got the breaks %q, want %q", got, test.want)
				}
			})
		}
	}
}

func TestChangesThatNoUserNotices(t *testing.T) {
	one := []input{{name: "a"}}
	withRequired := []input{{name: "a"}, {name: "b", isRequired: true}}

	for change, lists := range map[string][2]Names{
		"field of an internal operation is gone": {listAPI(t, "spec", true, one), listAPI(t, "spec", true, nil)},
		"status always has a new field":          {listAPI(t, "status", false, one), listAPI(t, "status", false, withRequired)},
		"new object has a required key":          {listResource(), listers["nested key"](t, withRequired)},
	} {
		if got := findBreaks(lists[0], lists[1]); got != nil {
			t.Errorf("%s: got the breaks %q, want none", change, got)
		}
	}
}

func TestCheckComparesWithTheFilesAndTheBaseline(t *testing.T) {
	const output = `output "url" { value = 1 }`

	build := func(commands, module string) fstest.MapFS {
		return fstest.MapFS{
			Dir + "cli.txt":                {Data: []byte(commands)},
			"examples/modules/web/main.tf": {Data: []byte(module)},
		}
	}
	base := &baseline.Baseline{Files: build("a: command\n", output)}

	for _, c := range []struct{ name, file, commands, module, want string }{
		{"unchanged", "a: command\n", "a: command\n", output, ""},
		{"not generated", "a: command\n", "a: command\nb: command\n", output, "out of date"},
		{"command removed", "b: command\n", "b: command\n", output, "a is gone"},
		{"output removed", "a: command\n", "a: command\n", "", "output web.url is gone"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := Check(build(c.file, c.module), base, map[string]Names{"cli.txt": parse(c.commands)})
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
