package provider

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// plannedChanges are the changes that this run has planned so far. The cluster checks each
// write against its current state. Warnings that another change in the plan resolves are
// suppressed.
type plannedChanges struct {
	writes         sync.Map    // api.Ref of each object that the plan creates or changes
	deletes        sync.Map    // api.Ref of each object that the plan deletes
	freesResources atomic.Bool // the plan changes a node or removes pods
	deletesService atomic.Bool // the plan frees the addresses and ports of a service
	last           atomic.Int64
}

// Terraform plans independent resources in any order. Before a warning is added, the provider
// waits until no other resource has been planned for planIdleTime, but at most maxPlanWait.
const (
	planIdleTime = 300 * time.Millisecond
	maxPlanWait  = 3 * time.Second
)

// recordActivity records that Terraform is still refreshing or planning resources.
func (p *plannedChanges) recordActivity() { p.last.Store(time.Now().UnixNano()) }

// recordChange records that the plan changes or deletes an object.
func (p *plannedChanges) recordChange(ref api.Ref, deleted bool) {
	if ref.Kind == api.Nodes.Name || deleted && (ref.Kind == api.Apps.Name || ref.Kind == api.Jobs.Name) {
		p.freesResources.Store(true)
	}
	if deleted && ref.Kind == api.Services.Name {
		p.deletesService.Store(true)
	}
	if deleted {
		p.deletes.Store(ref, true)
	} else {
		p.writes.Store(ref, true)
	}
}

// awaitProvided reports whether another change in the plan resolves a warning.
func (p *plannedChanges) awaitProvided(ctx context.Context, w api.PlanWarning) bool {
	provided := func() bool {
		_, soon := p.writes.Load(w.Lacks)
		return soon || w.Reason == api.WarnNoRoom && p.freesResources.Load()
	}
	if w.Lacks == (api.Ref{}) && w.Reason != api.WarnNoRoom {
		return false
	}
	return p.awaitPlanned(ctx, provided)
}

// awaitNamespace reports whether the plan creates or changes a namespace.
func (p *plannedChanges) awaitNamespace(ctx context.Context, name string) bool {
	return p.awaitPlanned(ctx, func() bool {
		_, changes := p.writes.Load(api.Namespaces.Ref("", name))
		return changes
	})
}

// awaitNetworkChange reports whether the cluster rejected an object of a kind because of the
// network's settings, and another change in the plan may resolve that.
func (p *plannedChanges) awaitNetworkChange(ctx context.Context, kind string, err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	if !ok || len(e.Fields) == 0 || e.Fields[0].Reason != api.ReasonNetworkSettings {
		return false
	}
	return p.awaitPlanned(ctx, func() bool {
		_, changes := p.writes.Load(api.NetworkRef)
		return changes && kind != api.Networks.Name || p.deletesService.Load()
	})
}

// awaitPlanned waits until planned returns true, and reports whether it did before Terraform
// finished planning.
func (p *plannedChanges) awaitPlanned(ctx context.Context, planned func() bool) bool {
	for began := time.Now(); !planned(); {
		idle := time.Since(time.Unix(0, p.last.Load()))
		if idle >= planIdleTime || time.Since(began) >= maxPlanWait {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(planIdleTime - idle):
		}
	}
	return true
}
