package main

import v1 "github.com/google/go-containerregistry/pkg/v1"

// rabbitmq is for tests of a program that stores its data under its host name. It runs as root, without the wrappers
// of Debian's package.
var rabbitmq = recipe{
	packages: []string{
		"rabbitmq-server", "erlang-base", "erlang-asn1", "erlang-crypto", "erlang-eldap", "erlang-inets",
		"erlang-mnesia", "erlang-os-mon", "erlang-public-key", "erlang-runtime-tools", "erlang-ssl",
		"erlang-syntax-tools", "erlang-tools", "erlang-xmerl",
	},
	tags: []string{"3"},
	config: v1.Config{
		Cmd: []string{"rabbitmq-server"},
		Env: []string{
			"PATH=/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin:/sbin:/bin",
			"HOME=/var/lib/rabbitmq",
			"LANG=C.UTF-8",
			"RABBITMQ_LOGS=-",
		},
	},
}
