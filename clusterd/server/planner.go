package server

import (
	"context"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// planner gives the API server the forecast of the scheduler: where pods would be placed. It
// works on all servers, not only on the leader. Its cache starts with the first request.
type planner struct {
	feed      func() reconcile.Feed // of nodes and pods
	log       hclog.Logger
	requested chan struct{} // closed by the first request
	ready     chan struct{} // closed when the forecast exists

	once     sync.Once
	forecast *scheduler.Forecast
}

func newPlanner(feed func() reconcile.Feed, log hclog.Logger) *planner {
	return &planner{
		feed:      feed,
		log:       log.Named("planner"),
		requested: make(chan struct{}),
		ready:     make(chan struct{}),
	}
}

// Run updates the cache of the forecast until ctx ends.
func (p *planner) Run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-p.requested:
	}

	cache := reconcile.NewCache(p.feed(), p.log)
	p.forecast = scheduler.NewForecast(cache)
	close(p.ready)

	return cache.Run(ctx)
}

// Place implements apiserver.Planner. volumes are those of the pods that exist already. If nodes is true, the
// result also says for each node whether a pod could run there.
func (p *planner) Place(
	ctx context.Context, o api.Any, policy api.PodPolicy, volumes []*api.Volume,
) (*api.PlanPlacement, error) {
	if err := p.awaitForecast(ctx); err != nil {
		return nil, err
	}

	return p.forecast.Place(ctx, o, policy, volumes)
}

// Rebalance implements apiserver.Planner.
func (p *planner) Rebalance(ctx context.Context, movable func(*api.Pod) bool) (*api.Rebalance, error) {
	if err := p.awaitForecast(ctx); err != nil {
		return nil, err
	}

	return p.forecast.Rebalance(ctx, movable)
}

// awaitForecast waits until the forecast exists.
func (p *planner) awaitForecast(ctx context.Context) error {
	p.once.Do(func() { close(p.requested) })

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-p.ready:
		return nil
	}
}
