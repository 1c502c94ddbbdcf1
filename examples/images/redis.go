package main

import v1 "github.com/google/go-containerregistry/pkg/v1"

// redis declares its data directory as a VOLUME, as the official image does.
var redis = recipe{
	packages: []string{"redis-server", "redis-tools"},
	tags:     []string{"7"},
	config: v1.Config{
		Cmd:        []string{"redis-server", "--protected-mode", "no"},
		Env:        []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"},
		WorkingDir: "/data",
		Volumes:    map[string]struct{}{"/data": {}},
	},
}

// redisExporter is the program of the image oliver006/redis_exporter.
var redisExporter = recipe{
	packages: []string{"prometheus-redis-exporter"},
	tags:     []string{"1"},
	config: v1.Config{
		Entrypoint: []string{"prometheus-redis-exporter"},
		Env:        []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"},
	},
}
