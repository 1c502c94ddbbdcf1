package admission

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// genericFiles handle the objects of all kinds.
var genericFiles = []string{
	"txn.go", "parse.go", "spec.go", "takeover.go", "replacement.go", "quota.go", "status.go", "delete.go", "plan.go",
	"../objects/routes.go", "../objects/read.go", "../objects/watch.go", "../objects/write.go", "../objects/batch.go",
	"../objects/plan.go", "../objects/replacements.go", "../../router.go", "../../routes.go",
}

func TestGenericPathNamesNoKind(t *testing.T) {
	// These Go names differ from the names of their kinds.
	isKind := map[string]bool{"EventRings": true, "EndpointSlices": true}

	for _, k := range api.Kinds {
		for _, suffix := range []string{"", "s", "Spec", "Status"} {
			isKind[k.Info().Name+suffix] = true
		}
	}

	delete(isKind, "Event") // an event of a watch; the type of the kind is Events

	positions := token.NewFileSet()

	for _, path := range genericFiles {
		file, err := parser.ParseFile(positions, path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}

		for node := range ast.Preorder(file) {
			name, ok := node.(*ast.SelectorExpr)
			if !ok || !isKind[name.Sel.Name] {
				continue
			}

			if from := types.ExprString(name.X); from == "api" || from == "state" {
				t.Errorf("%s: got %s, want no kind: use a field of Rules",
					positions.Position(name.Pos()), types.ExprString(name))
			}
		}
	}
}
