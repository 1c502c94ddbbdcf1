// Command typecheck finds the compile errors of another platform in seconds, where a build would take minutes.
// It generates no code, and checks only the declarations of dependencies, without their function bodies.
//
//	GOOS=darwin GOARCH=arm64 typecheck [-test] PACKAGE...
//
// Run it in the root of the module. It prints each error, and then exits with status 1.
package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/tools/go/packages"
)

func main() {
	withTests := flag.Bool("test", false, "also check the tests")
	flag.Parse()

	found, err := findErrors(&packages.Config{Tests: *withTests}, flag.Args())
	if err != nil {
		fmt.Fprintln(os.Stderr, "typecheck:", err)
		os.Exit(2)
	}

	for _, e := range found {
		fmt.Fprintln(os.Stderr, e)
	}

	if len(found) > 0 {
		os.Exit(1)
	}
}

// findErrors returns the errors in the files below config.Dir, and the imports that the platform lacks.
func findErrors(config *packages.Config, patterns []string) ([]packages.Error, error) {
	root, err := filepath.Abs(config.Dir)
	if err != nil {
		return nil, err
	}

	isOurs := func(file string) bool { return strings.HasPrefix(file, root+string(filepath.Separator)) }

	// With NeedDeps and NeedSyntax, types come from the source, so nothing is compiled.
	config.Mode = packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedSyntax |
		packages.NeedTypes | packages.NeedTypesSizes | packages.NeedModule
	config.ParseFile = func(files *token.FileSet, name string, source []byte) (*ast.File, error) {
		file, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
		if err == nil && !isOurs(name) {
			removeBodies(file)
		}

		return file, err
	}

	loaded, err := packages.Load(config, patterns...)
	if err != nil {
		return nil, err
	}

	var found []packages.Error

	for p := range packages.Postorder(loaded) {
		for _, e := range p.Errors {
			// Without their bodies, dependencies seem to have unused imports.
			if e.Kind == packages.ListError || isOurs(e.Pos) {
				found = append(found, e)
			}
		}
	}

	return found, nil
}

func removeBodies(file *ast.File) {
	for _, declaration := range file.Decls {
		if function, ok := declaration.(*ast.FuncDecl); ok {
			function.Body = nil
		}
	}
}
