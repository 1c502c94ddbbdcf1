package main

import (
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// django has the web framework Django, with gunicorn and the driver for PostgreSQL.
var django = recipe{
	packages: slices.Concat(gunicornPackages, []string{
		"python3-django", "python3-asgiref", "python3-sqlparse", "python3-tz", "python3-psycopg2", "tzdata",
	}),
	tags: []string{"3"},
	// Without bytecode, each start would compile the framework, which takes seconds.
	postInstall: compilePython,
	config:      v1.Config{Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}},
}

// compilePython writes the bytecode of all modules with the image's own interpreter. The bytecode is not checked
// against the times of the sources, which an image does not keep.
func compilePython(root string) error {
	libraries, err := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-gnu"))
	if err != nil {
		return err
	}

	_, err = run(root, "env", "PYTHONHOME="+filepath.Join(root, "usr"), "LD_LIBRARY_PATH="+strings.Join(libraries, ":"),
		"usr/bin/python3", "-m", "compileall", "-q", "-f", "--invalidation-mode", "unchecked-hash",
		"-s", root, "-p", "/", filepath.Join(root, "usr/lib/python3"), filepath.Join(root, "usr/lib/python3.11"))

	return err
}
