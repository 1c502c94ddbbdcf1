package admission

import (
	"context"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Planner predicts decisions of the scheduler, which implements it.
type Planner interface {
	// Place returns how many pods of an app, or of a run of a job, would find a node. policy is that of the
	// namespace. volumes are those of the pods that exist already.
	Place(ctx context.Context, o api.Any, policy api.PodPolicy, volumes []*api.Volume) (*api.PlanPlacement, error)
	// Rebalance returns which of the movable pods to move, to spread apps and to relieve the fullest
	// nodes.
	Rebalance(ctx context.Context, movable func(*api.Pod) bool) (*api.Rebalance, error)
}
