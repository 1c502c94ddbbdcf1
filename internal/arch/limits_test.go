package arch

import (
	"bytes"
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Limits for code without tests. They keep a package, a file and a type small enough to be
// understood as a whole.
const (
	maxPackageLines = 2500
	maxFileLines    = 600
	maxMethods      = 40 // of one type
	maxMethodFiles  = 8  // with methods of one type
)

// packageLines has higher limits for packages that are long, but uniform: a file or two for
// each kind of object.
var packageLines = map[string]int{
	"internal/api": 7500,
	"provider":     5000,
}

// exceptions lists what exceeds the limits today, with its current size. Do not add or
// increase values: split the package or type instead. Lower a value after the code has
// shrunk.
var exceptions = map[string]int{}

// TestLimits checks the sizes of packages, files and types.
func TestLimits(t *testing.T) {
	unused := maps.Clone(exceptions)
	check := func(what string, size, limit int) {
		exception := exceptions[what]
		delete(unused, what)
		switch {
		case size > max(limit, exception):
			t.Errorf("%s: %d, at most %d are allowed", what, size, max(limit, exception))
		case exception > 0 && size <= limit:
			t.Errorf("%s: %d is within the limit of %d: remove the exception", what, size, limit)
		case exception > 0 && size < exception-exception/20:
			t.Errorf("%s: lower the exception from %d to %d", what, exception, size)
		}
	}
	for _, p := range packages(t) {
		path := strings.TrimPrefix(p.ImportPath, module)
		s := measure(t, p)
		check("lines in "+path, s.lines, cmp.Or(packageLines[path], maxPackageLines))
		for name, lines := range s.files {
			check("lines in "+path+"/"+name, lines, maxFileLines)
		}
		for name, methods := range s.methods {
			check("methods of "+path+"."+name, methods, maxMethods)
			check("files with methods of "+path+"."+name, len(s.methodFiles[name]), maxMethodFiles)
		}
	}
	for what := range unused {
		t.Errorf("%s: there is an exception for it, but it does not exist", what)
	}
}

// sizes are the sizes of a package without its tests.
type sizes struct {
	lines       int
	files       map[string]int             // lines by file
	methods     map[string]int             // by type
	methodFiles map[string]map[string]bool // files with methods, by type
}

// measure returns the sizes of a package.
func measure(t *testing.T, p pkg) sizes {
	t.Helper()
	s := sizes{files: map[string]int{}, methods: map[string]int{}, methodFiles: map[string]map[string]bool{}}
	for _, name := range p.GoFiles {
		b, err := os.ReadFile(filepath.Join(p.Dir, name))
		if err != nil {
			t.Fatal(err)
		}
		s.files[name] = bytes.Count(b, []byte("\n"))
		s.lines += s.files[name]
		f, err := parser.ParseFile(token.NewFileSet(), name, b, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range f.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if !ok || fn.Recv == nil {
				continue
			}
			receiver := receiverName(fn.Recv.List[0].Type)
			if s.methodFiles[receiver] == nil {
				s.methodFiles[receiver] = map[string]bool{}
			}
			s.methods[receiver]++
			s.methodFiles[receiver][name] = true
		}
	}
	return s
}

// receiverName returns the name of a receiver's type, without pointer and type parameters.
func receiverName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return receiverName(e.X)
	case *ast.IndexExpr:
		return receiverName(e.X)
	case *ast.IndexListExpr:
		return receiverName(e.X)
	case *ast.Ident:
		return e.Name
	}
	return ""
}
