package main

import (
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// socketIO has Node.js with the server and the client of Socket.IO, and the bundler esbuild.
var socketIO = recipe{
	suite:       "trixie",
	packages:    []string{"nodejs"},
	tags:        []string{"4"},
	postInstall: installSocketIO,
	config:      v1.Config{Env: []string{"PATH=/usr/bin:/bin:/node_modules/.bin"}},
}

// installSocketIO adds packages from the npm registry to /node_modules, where every script finds them.
// Engine.IO does the handshake, so its version is pinned, too.
func installSocketIO(root string) error {
	_, err := run(root, "npm", "install", "--prefix", root, "--no-save", "--ignore-scripts", "--no-audit",
		"socket.io@4.8.4", "socket.io-client@4.8.4", "engine.io@6.6.13", "engine.io-client@6.6.9", "esbuild@0.28.2")
	if err != nil {
		return err
	}

	// This file names the registry, so the image would differ from machine to machine.
	return os.Remove(filepath.Join(root, "node_modules/.package-lock.json"))
}
