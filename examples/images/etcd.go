package main

import v1 "github.com/google/go-containerregistry/pkg/v1"

// etcd has the server and etcdctl, for tests of an app that needs a quorum.
var etcd = recipe{
	packages: []string{"etcd-server", "etcd-client"},
	tags:     []string{"3"},
	config:   v1.Config{Cmd: []string{"etcd"}, Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}},
}
