package main

import (
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// postgresHAPackages are those of the Dockerfile in examples/modules/postgres-ha.
var postgresHAPackages = []string{
	"ca-certificates", "curl", "etcd-client", "etcd-server", "openssl", "patroni", "pgbackrest", "postgresql-17",
	"postgresql-17-pgvector", "postgresql-client-17", "prometheus-postgres-exporter", "python3-etcd", "zstd",
}

// postgresHAScripts is relative to the root of the repository.
const postgresHAScripts = "examples/modules/postgres-ha/scripts"

// postgresHA stands in for the image of that Dockerfile. The further packages are in its base image.
var postgresHA = recipe{
	suite:       "trixie",
	packages:    append([]string{"coreutils", "findutils", "grep", "libc-bin", "sed"}, postgresHAPackages...),
	tags:        []string{"17"},
	sources:     postgresHAScripts,
	postInstall: configurePostgresHA,
	config: v1.Config{
		User: "postgres",
		Env: []string{
			"PATH=/usr/lib/postgresql/17/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
			"LANG=C.UTF-8",
		},
	},
}

// configurePostgresHA does the steps of the Dockerfile, and bundles the CA certificates. It also compiles Python's
// modules with the image's own interpreter. Otherwise every start of Patroni would compile them.
func configurePostgresHA(root string) error {
	const configure = `sed -i s/:102/:999/g etc/passwd etc/group
		bash scripts/trust-extensions.sh .
		cat usr/share/ca-certificates/mozilla/*.crt >etc/ssl/certs/ca-certificates.crt
		ln -sf /etc/ssl/certs/ca-certificates.crt usr/lib/ssl/cert.pem
		libraries=$(echo "$PWD"/usr/lib/*-linux-gnu)
		PYTHONHOME=$PWD/usr "$libraries"/ld-linux*.so.? --library-path "$libraries" usr/bin/python3 -B -m compileall \
			-q -f --invalidation-mode unchecked-hash -s "$PWD" -p / "$PWD"/usr/lib/python3*`

	if err := os.CopyFS(filepath.Join(root, "scripts"), os.DirFS(postgresHAScripts)); err != nil {
		return err
	}

	_, err := run(root, "sh", "-ec", configure)

	return err
}

// nodePostgres has a client that does not use libpq.
var nodePostgres = recipe{
	suite:    "trixie",
	packages: []string{"nodejs", "node-pg"},
	tags:     []string{"8"},
	config:   v1.Config{Env: []string{"PATH=/usr/bin:/bin", "NODE_PATH=/usr/share/nodejs"}},
}
