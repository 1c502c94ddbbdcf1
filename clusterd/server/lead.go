package server

import (
	"context"
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
)

// lead runs the scheduler and the controllers while this server is the leader. It returns
// when ctx ends or one of them fails.
func (s *Server) lead(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	// Each change of leadership yields the fencing token of this server's new term, or 0 if it no longer leads.
	endTerm := func() {}
	for fence := range s.api.LeaderTerms(ctx) {
		endTerm()
		endTerm = func() {}

		s.termChanged.Notify()

		if fence == 0 {
			s.log.Info("lost leadership")
			continue
		}

		s.log.Info("became leader", "fence", fence)
		endTerm = s.startLeaderLoops(ctx, fence, fail)
	}

	endTerm()

	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}

	return nil
}

// startLeaderLoops starts the loops for one term of leadership. The returned function stops
// them and waits.
func (s *Server) startLeaderLoops(ctx context.Context, fence int64, fail context.CancelCauseFunc) (endTerm func()) {
	ctx, stop := context.WithCancel(ctx)
	done := make(chan struct{})

	go func() {
		defer close(done)

		if err := daemon.Run(ctx, s.newLeaderLoops(fence)...); err != nil {
			fail(err)
		}
	}()

	return func() {
		stop()
		<-done
	}
}

// newLeaderLoops returns the loops that only the leader runs. The store rejects their writes
// after another term has begun, because they carry the fence of this one.
func (s *Server) newLeaderLoops(fence int64) []daemon.Runner {
	system := s.system.WithFence(func() int64 { return fence })
	cache := reconcile.NewCache(s.api.Feed(), s.log)
	pods := scheduler.New(scheduler.Config{Client: system, Cache: cache, Log: s.log})

	return []daemon.Runner{
		cache,
		daemon.Func(func(ctx context.Context) error { return s.metrics.observeCluster(ctx, cache) }),
		daemon.Func(func(ctx context.Context) error { return s.recordProblems(ctx, fence) }),
		daemon.Func(func(ctx context.Context) error { return s.superviseServers(ctx, system) }),
		daemon.WithName("scheduler", daemon.Func(pods.Run)),
		daemon.WithName("controllers", daemon.Func(func(ctx context.Context) error {
			return controller.Run(ctx, controller.Config{
				Client:    system,
				Cache:     cache,
				Scheduler: pods,
				Signals:   s.signals,
				Leases:    s.api.Leases(),
				Vault:     s.api.Vault(fence),
				Drivers:   s.api.Drivers(),
				Healing:   s.api.Effects(), // finds the workloads that cannot heal
				Problems:  s.api.CurrentProblems(),
				Log:       s.log,

				ClusterName: s.cfg.Cluster,
			})
		})),
	}
}
