package api

import "time"

// MachineUsage is what all programs of a machine use together, pods and others.
type MachineUsage struct {
	CPU    int64 `json:"cpu_millicores" doc:"Average CPU use, in thousandths of a core."`
	Memory int64 `json:"memory" doc:"Used memory in bytes, without caches that can be freed at once."`
	Disk   int64 `json:"disk" doc:"Used bytes of the file system that has the node's data directory."`
}

// NodeUsage is the current usage of a node's machine. Agents measure it on request. It is not stored.
type NodeUsage struct {
	Node  string       `json:"node,omitempty" doc:"Name of the node."`
	Used  MachineUsage `json:"used" doc:"What the machine uses."`
	Total MachineUsage `json:"total" doc:"What it can use at most. As in df's percentage, the blocks that only root may use do not count."`
	Disk  *DiskParts   `json:"disk,omitempty" doc:"What takes the disk. Missing while the node counts its files for the first time."`
}

// DiskParts divides the used disk of a node. It counts allocated bytes, so not the holes of sparse files.
type DiskParts struct {
	Images  int64     `json:"images" doc:"Images of the built-in runtime, packed and unpacked."`
	Layers  int64     `json:"layers" doc:"File system for the writable layers of containers."`
	Volumes int64     `json:"volumes" doc:"Local volumes and scratch space."`
	Copies  int64     `json:"copies" doc:"Copies of volumes for backups, restores and moves."`
	Logs    int64     `json:"logs" doc:"Logs of pods and routes."`
	Other   int64     `json:"other" doc:"The rest, such as the operating system and the store of a server."`
	At      time.Time `json:"at" doc:"When the files were counted."`
}

// NodeUsages is the response to GET /v1/usage/nodes.
type NodeUsages struct {
	Items       []NodeUsage `json:"items" doc:"Usage by node."`
	Unreachable []string    `json:"unreachable,omitempty" doc:"Nodes that did not respond."`
}
