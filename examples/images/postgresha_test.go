package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestPostgresHAHasThePackagesOfItsDockerfile(t *testing.T) {
	dockerfile := strings.ReplaceAll(string(must(os.ReadFile("../modules/postgres-ha/Dockerfile"))), "\\\n", "")

	install := regexp.MustCompile(`(?s)FROM debian:(\w+).*--no-install-recommends([^&]*)`).
		FindStringSubmatch(dockerfile)
	if install == nil || install[1] != postgresHA.suite ||
		!slices.Equal(strings.Fields(install[2]), postgresHAPackages) {
		t.Errorf("want %s of %s in\n%s", postgresHAPackages, postgresHA.suite, dockerfile)
	}
}
