//go:build linux

// Clusterd-keeper has the two parts of a node with a CRI runtime that run without the agent.
//
// Usage:
//
//	clusterd-keeper keep ORDER   supervises the container that the file ORDER describes, see package keeper
//	clusterd-keeper cni          answers a call of the runtime, see package cni
package main

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/cni"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/keeper"
)

func main() {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "keep":
		if err := keeper.Run(os.Args[2], os.NewFile(keeper.AgentFD, "agent")); err != nil {
			fmt.Fprintln(os.Stderr, "clusterd-keeper:", err)
			os.Exit(1)
		}
	case len(os.Args) > 1 && os.Args[1] == "cni":
		call := cni.Call{Getenv: os.Getenv, Stdin: os.Stdin, Replace: replaceMount}
		os.Exit(call.Run(os.Stdout))
	default:
		fmt.Fprintln(os.Stderr, "usage: clusterd-keeper keep ORDER | cni")
		os.Exit(2)
	}
}

// replaceMount replaces the mount at target with a bind mount of source. Mounting on top would leak a mount, because
// the runtime unmounts the target only once.
func replaceMount(source, target string) error {
	if err := unix.Unmount(target, unix.MNT_DETACH); err != nil {
		return err
	}

	return unix.Mount(source, target, "", unix.MS_BIND, "")
}
