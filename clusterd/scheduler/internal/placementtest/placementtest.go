// Package placementtest creates the nodes and pods with which the scheduler and package placement are tested.
package placementtest

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// NewNode returns a ready node with room for 100 pods.
func NewNode(name, cpu, memory string) *api.Node {
	n := &api.Node{Meta: api.Meta{Name: name}}
	n.Status.Allocatable = api.Resources{CPU: api.CPU(cpu), Memory: api.Memory(memory), Pods: 100}
	n.Status.Health.Verdict = api.VerdictReady

	return n
}

// NewPod returns a pod of an app in the default namespace, without a node.
func NewPod(name, app, cpu, memory string, placement *api.Placement) *api.Pod {
	pod := &api.Pod{Meta: api.Meta{Name: name, Namespace: "default", UID: "uid-" + name}}
	pod.Spec.App = app
	pod.Spec.CPU = api.CPU(cpu)
	pod.Spec.Memory = api.Memory(memory)
	pod.Spec.Placement = placement

	return pod
}
