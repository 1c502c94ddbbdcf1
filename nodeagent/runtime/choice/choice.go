// Package choice names the container runtimes that a node can use, and finds their sockets.
package choice

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// Kind is a value of --runtime.
type Kind string

const (
	// Builtin is the containerd that is part of nodeagent.
	Builtin Kind = "builtin"
	// Containerd is a containerd that is installed on the machine.
	Containerd Kind = "containerd"
	// Docker is the containerd of Docker Engine.
	Docker Kind = "docker"
	// CRI is a runtime with the Container Runtime Interface of Kubernetes, such as CRI-O.
	CRI Kind = "cri"
)

// Check returns an error unless k is one of the constants.
func (k Kind) Check() error {
	if !slices.Contains([]Kind{Builtin, Containerd, Docker, CRI}, k) {
		return fmt.Errorf("--runtime must be builtin, containerd, docker or cri, got %q", k)
	}

	return nil
}

// UsesInstalledContainerd reports whether containers and images are in a containerd of the machine.
// Otherwise nodeagent runs its own, which with CRI only stores the images.
func (k Kind) UsesInstalledContainerd() bool { return k == Containerd || k == Docker }

// Default sockets of the runtimes.
const (
	containerdSocket = "/run/containerd/containerd.sock"
	crioSocket       = "/run/crio/crio.sock"
	// dockerdSocket is that of the containerd that dockerd starts if the machine runs none.
	dockerdSocket = "/run/docker/containerd/containerd.sock"
)

// defaultSockets has the sockets of each kind. The more specific one is first, because many machines
// have a containerd besides.
var defaultSockets = map[Kind][]string{
	Containerd: {containerdSocket},
	Docker:     {dockerdSocket, containerdSocket},
	CRI:        {crioSocket, containerdSocket},
}

// Runtime is the container runtime of a node.
type Runtime struct {
	Kind Kind `json:"kind"`
	// Address is the path of the runtime's socket. It is empty for Builtin, and until Find has set the default.
	Address string `json:"address,omitempty"`
}

// Parse validates the values of --runtime and --runtime-address. The address may begin with unix://, as for a kubelet.
func Parse(kind Kind, address string) (Runtime, error) {
	if err := kind.Check(); err != nil {
		return Runtime{}, err
	}

	socket := strings.TrimPrefix(address, "unix://")

	switch {
	case address == "":
		return Runtime{Kind: kind}, nil
	case kind == Builtin:
		return Runtime{}, errors.New("--runtime-address needs --runtime containerd, docker or cri")
	case !path.IsAbs(socket):
		return Runtime{}, fmt.Errorf("--runtime-address must be the absolute path of a socket, got %q", address)
	case path.Base(socket) == "docker.sock":
		return Runtime{}, fmt.Errorf("--runtime-address %s is the socket of dockerd, but pods run in its containerd: "+
			"use --runtime docker without an address, or the value of dockerd's flag --containerd", address)
	}

	return Runtime{Kind: kind, Address: path.Clean(socket)}, nil
}

// Find returns the runtime with an address: its own, or else the first default socket that exists in the
// file system at root.
func (r Runtime) Find(root string) (Runtime, error) {
	if r.Kind == Builtin || r.Address != "" {
		return r, nil
	}

	for _, socket := range defaultSockets[r.Kind] {
		if info, err := os.Stat(filepath.Join(root, socket)); err == nil && info.Mode().Type() == fs.ModeSocket {
			return Runtime{Kind: r.Kind, Address: socket}, nil
		}
	}

	return r, fmt.Errorf("--runtime %s found no socket at %s: start the runtime, or set --runtime-address",
		r.Kind, strings.Join(defaultSockets[r.Kind], " or "))
}

// HasContainersOf reports whether r finds the containers that were started with another runtime.
// Docker and Containerd are two names for the same thing if they have one socket.
func (r Runtime) HasContainersOf(other Runtime) bool {
	return r.Address == other.Address && r.Kind.UsesInstalledContainerd() == other.Kind.UsesInstalledContainerd()
}

// String returns the kind and the address, such as "cri at /run/crio/crio.sock".
func (r Runtime) String() string {
	if r.Address == "" {
		return string(r.Kind)
	}

	return string(r.Kind) + " at " + r.Address
}
