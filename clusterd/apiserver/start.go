package apiserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/migration"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// prepareCluster checks that this server may use the store, and creates the cluster if there is none.
func (s *Server) prepareCluster(ctx context.Context) error {
	// The level is the version of the store's format. It comes first, so that a server that is too old stops before it
	// misreads or writes anything (decision 22).
	steps := []func(context.Context) error{s.members.CheckLevel}

	// rotation.Init checks that this server's root key fits the store, so it comes before the reset changes anything. A
	// reset skips CheckNotRemoved, because even a removed server may restore the cluster.
	if s.cfg.ResetServers {
		steps = append(steps, s.migrateStore, s.rotation.Init)
		steps = append(steps, s.members.ResetServers, s.expireVolumeReports, s.keepPods, s.repeatRevocations)
	} else {
		steps = append(steps, s.members.CheckNotRemoved, s.migrateStore, s.rotation.Init)
	}

	// setPassiveSince needs the default namespace, which bootstrap creates.
	for _, step := range append(steps, s.retainPasswords, s.registerFields, s.bootstrap, s.setPassiveSince) {
		if err := s.retryWithoutLeader(ctx, step); err != nil {
			return err
		}
	}

	return nil
}

func (s *Server) registerFields(ctx context.Context) error {
	return admission.RegisterFields(ctx, s.store, s.cfg.Name)
}

func (s *Server) migrateStore(ctx context.Context) error {
	return migration.Run(ctx, migration.Config{Store: s.store, Version: s.cfg.Version, Log: s.log})
}

func (s *Server) retainPasswords(ctx context.Context) error {
	return volumes.RetainMissingPasswords(ctx, s.store, s.admission, s.log)
}

func (s *Server) expireVolumeReports(ctx context.Context) error {
	return volumes.ExpireReports(ctx, s.store, s.cfg.ReplacedVolumes)
}

// leaderRetry is the delay before a step of the start is repeated while the store has no leader.
const leaderRetry = time.Second

// retryWithoutLeader repeats step while the store has no leader. So a server can start while another
// server fails.
func (s *Server) retryWithoutLeader(ctx context.Context, step func(context.Context) error) error {
	for {
		err := step(ctx)
		if !errors.Is(err, store.ErrNoLeader) || ctx.Err() != nil {
			return err
		}

		s.log.Warn("waiting for a majority of the servers", "error", err)

		select {
		case <-s.store.Stopped(): // this server was removed while it started, so no leader will come
			return s.members.ExplainStop()
		case <-ctx.Done(): // the next attempt returns the error
		case <-time.After(leaderRetry):
		}
	}
}

// bootstrap creates the default namespace and the default roles in a new store, and sets the level of
// the cluster. The default namespace cannot be deleted, so it shows that the cluster exists.
func (s *Server) bootstrap(ctx context.Context) error {
	t := s.admission.Begin(state.NewSnapshot(0), state.SystemCaller("bootstrap"))
	if err := admission.WriteDefaultNamespace(t); err != nil {
		return err
	}

	if err := admission.WriteDefaultRoles(t); err != nil {
		return err
	}

	t.Read(state.LevelKey) // makes the commit conflict instead of overwriting an existing level
	t.Set(state.LevelKey, state.Marshal(state.Level{
		Level:   s.members.Level,
		Server:  s.cfg.Name,
		Version: s.cfg.Version,
	}))

	_, err := s.store.Commit(ctx, t.Transaction())
	if _, exists := errors.AsType[*store.ConflictError](err); exists {
		// The transaction was planned on an empty snapshot, so it conflicts if the cluster exists.
		return s.admission.ExtendDefaultRoles(ctx, s.store, t.By)
	}

	if err != nil {
		return fmt.Errorf("create namespace %s: %w", api.DefaultNamespace, err)
	}

	return nil
}
