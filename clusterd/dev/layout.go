//go:build linux

package dev

import (
	"os"
	"path/filepath"
	"strings"
)

// layout has the names of a cluster's files, cgroups and network namespaces.
type layout struct {
	name string // of the cluster
	dir  string // persistent state
	run  string // runtime files
}

func (l layout) namespaceOf(member string) netNamespace {
	return netNamespace{filepath.Join(l.run, "netns", member)}
}

// hubName is the name of the network namespace with the bridges.
const hubName = "hub"

func (l layout) hub() netNamespace { return l.namespaceOf(hubName) }

func (l layout) runDir(m Member) string  { return filepath.Join(l.run, m.Name) }
func (l layout) dataDir(m Member) string { return filepath.Join(l.dir, m.Name) }
func (l layout) pidFile(m Member) string { return filepath.Join(l.run, m.Name+".pid") }
func (l layout) logDir() string          { return filepath.Join(l.dir, "logs") }
func (l layout) logFile(m Member) string { return filepath.Join(l.logDir(), m.Name+".log") }
func (l layout) planFile() string        { return filepath.Join(l.dir, "cluster.json") }

// processFiles are the files of a process that a member runs.
type processFiles struct{ pid, log string }

// programOf returns the files of a member's server or nodeagent.
func (l layout) programOf(m Member) processFiles {
	return processFiles{pid: l.pidFile(m), log: l.logFile(m)}
}

// daemonOf returns the files of a daemon of a node's container runtime, such as dockerd.
func (l layout) daemonOf(node Member, program string) processFiles {
	return processFiles{
		pid: filepath.Join(l.runtimeRunDir(node), program+".process"),
		log: filepath.Join(l.logDir(), node.Name+"-"+program+".log"),
	}
}

// runtimeRunDir and runtimeDataDir have the files of a node's container runtime, unless that is the built-in one.
func (l layout) runtimeRunDir(node Member) string { return filepath.Join(l.runDir(node), "installed") }
func (l layout) runtimeDataDir(node Member) string {
	return filepath.Join(l.dataDir(node), "installed")
}

func (l layout) containerdStateDir(node Member) string {
	return filepath.Join(l.runtimeRunDir(node), "containerd")
}

func (l layout) containerdSocket(node Member) string {
	return filepath.Join(l.runtimeRunDir(node), "containerd.sock")
}

func (l layout) dockerSocket(node Member) string {
	return filepath.Join(l.runtimeRunDir(node), "docker.sock")
}

// terraformDir contains the provider for Terraform. Down keeps it, except with purge:
// Terraform can then still start the provider, which reports that the cluster was removed.
func (l layout) terraformDir() string { return getTerraformDir(l.name) }

// cgroupOf returns the parent cgroup of a member, or of all members for an empty name.
func (l layout) cgroupOf(member string) string {
	return strings.TrimSuffix("/clusterd/"+l.name+"/"+member, "/")
}

// isMember reports whether a server has created or joined the cluster.
func (l layout) isMember(m Member) bool {
	_, err := os.Stat(filepath.Join(l.dataDir(m), "keys.json")) // only members have the keys that servers share
	return err == nil
}

// identityDir has the certificate of a node.
func (l layout) identityDir(m Member) string { return filepath.Join(l.dataDir(m), "identity") }

// tokenFile has a join token for a role, or for the node with this name.
func (l layout) tokenFile(name string) string { return filepath.Join(l.run, name+".token") }
