package main

import v1 "github.com/google/go-containerregistry/pkg/v1"

var gunicornPackages = []string{
	"python3-minimal", "python3.11", "python3.11-minimal", "python3-pkg-resources", "gunicorn", "python3-gunicorn",
}

// wsgi has the Python servers gunicorn and uWSGI, whose workers take one request at a time.
var wsgi = recipe{
	packages: append([]string{"uwsgi-core", "uwsgi-plugin-python3"}, gunicornPackages...),
	tags:     []string{"12"},
	config:   v1.Config{Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}},
}
