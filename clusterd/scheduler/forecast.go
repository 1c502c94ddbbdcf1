package scheduler

import (
	"context"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// maxMoves limits the pods that one rebalance moves.
const maxMoves = 50

// Forecast predicts where pods would be placed. It has its own state of the cluster, and uses the same filters and
// scores as the scheduler. It ignores volumes, except those that Place gets.
type Forecast struct {
	cache *reconcile.Cache

	mu     sync.Mutex
	state  *placement.State
	podsOf map[string]map[string]*api.Pod // running pods by owner and UID
}

// NewForecast returns a Forecast that follows a cache of nodes, pools, images and pods. The caller has to run that.
func NewForecast(cache *reconcile.Cache) *Forecast {
	f := &Forecast{cache: cache, state: placement.NewStateWithoutVolumes(), podsOf: map[string]map[string]*api.Pod{}}
	cache.Subscribe(f.update)

	return f
}

func (f *Forecast) update(_ *reconcile.Snapshot, changes reconcile.Changes) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for was, is := range reconcile.Changed(changes, api.NodePools) {
		f.state.SetPool(was, is)
	}

	for was, is := range reconcile.Changed(changes, api.Images) {
		f.state.SetImage(was, is)
	}

	for was, is := range reconcile.Changed(changes, api.Nodes) {
		if is == nil {
			f.state.DeleteNode(was.Meta.Name)
		} else {
			f.state.SetNode(is)
		}
	}

	for was, is := range reconcile.Changed(changes, api.Pods) {
		// Both branches run if a new pod has replaced one with the same name.
		if isRemoved(was, is) {
			f.state.RemovePod(was.Meta.UID)
			f.removePod(was)
		}

		if is != nil {
			f.state.SetPod(is)
			f.setPod(is)
		}
	}
}

func (f *Forecast) setPod(pod *api.Pod) {
	if pod.Status.Phase.HasEnded() {
		f.removePod(pod)
		return
	}

	owner := placement.OwnerOf(pod)
	if f.podsOf[owner] == nil {
		f.podsOf[owner] = map[string]*api.Pod{}
	}

	f.podsOf[owner][pod.Meta.UID] = pod
}

func (f *Forecast) removePod(pod *api.Pod) {
	owner := placement.OwnerOf(pod)
	delete(f.podsOf[owner], pod.Meta.UID)

	if len(f.podsOf[owner]) == 0 {
		delete(f.podsOf, owner)
	}
}

// Place returns how many of the pods that an app, or a run of a job, needs would get a node.
func (f *Forecast) Place(
	ctx context.Context, o api.Any, policy api.PodPolicy, volumes []*api.Volume,
) (*api.PlanPlacement, error) {
	w, err := placement.NewWorkload(o, policy)
	if err != nil {
		return nil, err
	}

	w.Volumes = volumes

	// Before the cache is filled, the cluster would seem to have no nodes.
	if _, err := f.cache.WaitForRevision(ctx, 0); err != nil {
		return nil, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	return f.state.Forecast(w, f.podsOf[w.Owner()]), nil
}

// Rebalance returns which pods to move so that apps are spread and the fullest nodes have less load. It only moves pods
// for which mayMove returns true.
func (f *Forecast) Rebalance(ctx context.Context, mayMove func(*api.Pod) bool) (*api.Rebalance, error) {
	if _, err := f.cache.WaitForRevision(ctx, 0); err != nil {
		return nil, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	plan := placement.PlanRebalance(f.state, mayMove, maxMoves)

	return &plan.Rebalance, nil
}
