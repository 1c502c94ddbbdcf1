package provider

import (
	"cmp"
	"context"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// nodesView has the nodes of the cluster.
type nodesView struct {
	Nodes map[string]nodeView `json:"nodes" doc:"The nodes by name."`
}

type nodeView struct {
	Health   string            `json:"health" doc:"One of joining, ready, not_ready, agent_down, partitioned, dead, left."`
	Reason   string            `json:"reason" doc:"Machine-readable reason why the node is not ready, such as disk_full; empty if it is ready."`
	Message  string            `json:"message" doc:"Human-readable reason with a way to fix it."`
	Cordoned bool              `json:"cordoned" doc:"Whether the node is closed to new pods."`
	Address  string            `json:"address" doc:"Address at which other nodes reach the node."`
	Subnet   string            `json:"subnet" doc:"Subnet of its pods."`
	CPU      string            `json:"cpu" doc:"Allocatable CPU."`
	Memory   string            `json:"memory" doc:"Allocatable memory."`
	Pods     int               `json:"pods" doc:"Maximum number of pods."`
	Devices  map[string]int    `json:"devices" doc:"Number of devices that pods can request, by kind, such as nvidia.com/gpu."`
	Version  string            `json:"version" doc:"Version of its agent."`
	OS       string            `json:"os" doc:"Operating system."`
	Arch     string            `json:"arch" doc:"CPU architecture."`
	Runtime  string            `json:"runtime" doc:"Container runtime: builtin, containerd, docker or cri."`
	Lacks    map[string]string `json:"lacks" doc:"Capabilities that the node does not have, each with the cause: lease, user_namespaces, layer_limit, debug_containers, exit_codes."`
	Labels   map[string]string `json:"labels" doc:"Labels of the node, which apps select in placement."`
}

// newNodesData returns the data source clusterd_nodes.
func newNodesData() datasource.DataSource {
	return &dataSource[nodesView]{
		name: "nodes",
		doc:  "Lists the nodes of the cluster with their capacity, labels and health.",
		inputs: map[string]schema.Attribute{
			"labels": inputLabels,
		},
		read: readNodes,
	}
}

func readNodes(ctx context.Context, c *cluster, in hcl.Attributes, diags *diag.Diagnostics) *nodesView {
	v := &nodesView{Nodes: map[string]nodeView{}}
	for _, n := range listAll(ctx, c, api.Nodes, "", buildLabelFilter(in), diags) {
		lacks := map[string]string{}
		for capability, cause := range n.Status.Lacks {
			lacks[string(capability)] = cause
		}

		allocatable := n.Status.Allocatable
		v.Nodes[n.Meta.Name] = nodeView{
			Health:   string(cmp.Or(n.Status.Health.Verdict, api.VerdictJoining)), // a new node has none yet
			Reason:   string(n.Status.Health.Reason),
			Message:  n.Status.Health.Message,
			Cordoned: n.Spec.Cordoned,
			Address:  n.Status.Address,
			Subnet:   n.Effective.Subnet,
			CPU:      string(allocatable.CPU),
			Memory:   string(allocatable.Memory),
			Pods:     allocatable.Pods,
			Devices:  api.Devices{}.Plus(1, n.Status.Devices), // never null
			Version:  n.Status.Version,
			OS:       n.Status.OS,
			Arch:     n.Status.Arch,
			Runtime:  n.Status.Runtime.Kind(),
			Lacks:    lacks,
			Labels:   n.Meta.Labels,
		}
	}

	return v
}
