package app

import (
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A rollback keeps replicas and scale as they were last written, because they follow the load and not the code. They go
// back only if the rollback could not succeed with them (decision 6).

// hasSameScale reports whether two specs declare the same number of pods.
func hasSameScale(a, b api.AppSpec) bool {
	return reflect.DeepEqual(a.Replicas, b.Replicas) && reflect.DeepEqual(a.Scale, b.Scale)
}

// countFewest returns the number of pods that a rollout of an effective spec needs.
func countFewest(spec api.AppSpec) int {
	if spec.Scale != nil {
		return spec.Scale.MinAwake()
	}

	return api.Deref(spec.Replicas)
}

// findScaleObstacle returns why the previous code cannot run with the declared number of pods, or "" if it can.
// previous is the effective spec of the last healthy rollout.
func findScaleObstacle(s situation, failed *api.Rollout, previous api.AppSpec) string {
	declared := s.app.Effective
	before, wanted := countFewest(previous), countFewest(declared)

	isOtherKind := api.Deref(previous.PerNode) != api.Deref(declared.PerNode) ||
		(previous.Stateful == nil) != (declared.Stateful == nil)

	switch {
	case isOtherKind || s.state.IsScaleRefused:
		return "the previous version is not allowed with the new number"
	case declared.Metric() != nil && !reflect.DeepEqual(declared.Metric(), previous.Metric()):
		return "the previous version may lack the new scale.metric"
	case wanted <= before:
		return ""
	}

	// The previous version may not know how to replicate, so that added members would each serve data of their own.
	if declared.Stateful != nil && !slices.ContainsFunc(failed.Upgraded, func(n int) bool { return n >= before }) {
		return "no added member has started"
	}

	// A rollback that lacks room never has enough pods to stop those of the failed version.
	placed := workload.Filter(slices.Concat(s.pods.running(), s.pods.stopping),
		func(pod *api.Pod) bool { return pod.Spec.Node != "" })
	lacksRoom := api.Deref(s.app.Status.Refused).Reason == api.ReasonQuota ||
		slices.ContainsFunc(s.pods.running(), workload.IsUnschedulable)

	if lacksRoom && len(placed) < wanted {
		return "the added pods have found no room"
	}

	cpuBefore, memoryBefore := previous.Requests()
	cpu, memory := declared.Requests()

	if (cpuBefore > cpu || memoryBefore > memory) && len(workload.Filter(placed, s.isStable)) < wanted {
		return "the previous pods are larger"
	}

	return ""
}
