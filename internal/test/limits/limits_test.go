// Package limits generates the tables of docs/guides/limits.md from the constants in the code.
package limits

import (
	"flag"
	"fmt"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"text/template"
)

var update = flag.Bool("update", false, "rewrite the tables of the guide")

const (
	root  = "../../.."
	guide = root + "/docs/guides/limits.md"

	beginMark = "<!-- make generate writes this part from internal/test/limits/testdata/limits.md.tmpl. -->\n"
	endMark   = "<!-- End of the generated part. -->\n"
)

// directories has the packages that the template names.
var directories = map[string]string{
	"admission": "clusterd/apiserver/internal/admission",
	"agent":     "nodeagent/agent",
	"api":       "internal/api",
	"compose":   "clusterd/importer/compose",
	"edge":      "nodeagent/edge",
	"images":    "clusterd/apiserver/internal/images",
	"importer":  "clusterd/importer",
	"pod":       "nodeagent/pod",
	"pods":      "clusterd/apiserver/internal/admission/pods",
	"routecert": "clusterd/routecert",
}

func TestGuideHasTheLimitsOfTheCode(t *testing.T) {
	text, err := os.ReadFile(guide)
	if err != nil {
		t.Fatal(err)
	}

	before, rest, _ := strings.Cut(string(text), beginMark)

	got, after, hasMarks := strings.Cut(rest, endMark)
	if !hasMarks {
		t.Fatalf("%s lacks the comments around its generated part", guide)
	}

	switch want := renderTables(t); {
	case got == want:
	case *update:
		if err := os.WriteFile(guide, []byte(before+beginMark+want+endMark+after), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("%s is out of date: run go test ./internal/test/limits -update", guide)
	}
}

// renderTables runs the template, in which {{count "api.maxRules"}} is a number, and {{size "api.MaxContent"}} bytes.
func renderTables(t *testing.T) string {
	scopes := map[string]*types.Scope{}

	lookUp := func(name string) int64 {
		pkg, identifier, _ := strings.Cut(name, ".")
		if scopes[pkg] == nil {
			scopes[pkg] = readDeclarations(t, filepath.Join(root, directories[pkg]))
		}

		c, isConstant := scopes[pkg].Lookup(identifier).(*types.Const)
		if !isConstant || c.Val().Kind() != constant.Int {
			t.Fatalf("%s is no integer constant that follows from its own package: correct the template", name)
		}

		value, _ := constant.Int64Val(c.Val())

		return value
	}

	tables, err := template.New("limits.md.tmpl").Funcs(template.FuncMap{
		"count": func(name string) string { return formatCount(lookUp(name)) },
		"size":  func(name string) string { return formatSize(lookUp(name)) },
	}).ParseFiles("testdata/limits.md.tmpl")
	if err != nil {
		t.Fatal(err)
	}

	var out strings.Builder
	if err := tables.Execute(&out, nil); err != nil {
		t.Fatal(err)
	}

	return out.String()
}

// readDeclarations reads the source of a package, so that no limit has to be exported only for the guide.
func readDeclarations(t *testing.T, dir string) *types.Scope {
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}

	positions := token.NewFileSet()

	var files []*ast.File

	for _, entry := range entries {
		if name := entry.Name(); !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			continue
		}

		file, err := parser.ParseFile(positions, filepath.Join(dir, entry.Name()), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		files = append(files, file)
	}

	// Loading the imports would take seconds. Without them there are errors, but constants still get their values.
	config := types.Config{IgnoreFuncBodies: true, Error: func(error) {}}
	pkg, _ := config.Check(dir, positions, files, nil)

	return pkg.Scope()
}

func formatCount(n int64) string {
	if n < 1000 {
		return strconv.FormatInt(n, 10)
	}

	return fmt.Sprintf("%s,%03d", formatCount(n/1000), n%1000)
}

func formatSize(bytes int64) string {
	unit := "bytes"

	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if bytes%1024 != 0 {
			break
		}

		bytes /= 1024
		unit = larger
	}

	return formatCount(bytes) + " " + unit
}
