package surface

import (
	"io/fs"
	"path"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/ext/typeexpr"
	"github.com/hashicorp/hcl/v2/hclsyntax"
)

// OfModules returns the modules in examples/modules of a repository, with their variables and outputs.
func OfModules(repository fs.FS) (Names, error) {
	files, err := fs.Glob(repository, "examples/modules/*/*.tf")
	if err != nil {
		return nil, err
	}

	names := Names{}

	for _, file := range files {
		text, err := fs.ReadFile(repository, file)
		if err != nil {
			return nil, err
		}

		parsed, diags := hclsyntax.ParseConfig(text, file, hcl.InitialPos)
		if diags.HasErrors() {
			return nil, diags
		}

		module := path.Base(path.Dir(file))
		names["module "+module] = Entry{Type: "block"}

		for _, b := range parsed.Body.(*hclsyntax.Body).Blocks {
			switch b.Type {
			case "output":
				names["output "+module+"."+b.Labels[0]] = Entry{Type: "output"}
			case "variable":
				variable, err := describeVariable(b.Body.Attributes)
				if err != nil {
					return nil, err
				}

				names["module "+module+"."+b.Labels[0]] = variable
			}
		}
	}

	return names, nil
}

func describeVariable(arguments hclsyntax.Attributes) (Entry, error) {
	entry := Entry{Type: "any", IsRequired: arguments["default"] == nil}
	if arguments["type"] == nil {
		return entry, nil
	}

	constraint, _, diags := typeexpr.TypeConstraintWithDefaults(arguments["type"].Expr)
	if diags.HasErrors() {
		return Entry{}, diags
	}

	entry.Type = typeexpr.TypeString(constraint)

	return entry, nil
}
