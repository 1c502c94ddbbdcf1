package scheduler

import (
	"context"
	"fmt"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// maxMoves limits the pods that one rebalance moves.
const maxMoves = 50

// Forecast predicts where pods would be placed. It has its own state of the cluster, and uses the same filters and
// scores as the scheduler. It ignores volumes, except the shared ones that Place gets.
type Forecast struct {
	nodes *reconcile.Cache[*api.Node]
	pods  *reconcile.Cache[*api.Pod]

	mu     sync.Mutex
	state  *placement.State
	podsOf map[string]map[string]*api.Pod // running pods by owner and UID
}

// NewForecast returns a Forecast that follows the caches. The caller has to run them.
func NewForecast(nodes *reconcile.Cache[*api.Node], pods *reconcile.Cache[*api.Pod]) *Forecast {
	f := &Forecast{
		nodes:  nodes,
		pods:   pods,
		state:  placement.NewStateWithoutVolumes(),
		podsOf: map[string]map[string]*api.Pod{},
	}
	nodes.OnChange(f.onNode)
	pods.OnChange(f.onPod)

	return f
}

func (f *Forecast) onNode(previous, current *api.Node) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if current == nil {
		f.state.DeleteNode(previous.Meta.Name)
	} else {
		f.state.SetNode(current)
	}
}

func (f *Forecast) onPod(previous, current *api.Pod) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if isRemoved(previous, current) {
		f.state.RemovePod(previous.Meta.UID)
		f.removePod(previous)
	}

	if current != nil {
		f.state.SetPod(current)
		f.setPod(current)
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

// awaitSync waits until the state has all nodes and pods of the cluster.
func (f *Forecast) awaitSync(ctx context.Context) error {
	if err := f.nodes.WaitForSync(ctx); err != nil {
		return fmt.Errorf("wait for the cache of nodes: %w", err)
	}

	if err := f.pods.WaitForSync(ctx); err != nil {
		return fmt.Errorf("wait for the cache of pods: %w", err)
	}

	return nil
}

// Place returns how many of the pods that an app, or a run of a job, needs would get a node. If perNode is true, it
// also returns for each node whether one more pod would fit now, or why not.
func (f *Forecast) Place(
	ctx context.Context, o api.Any, powers api.PodPowers, shared []*api.Volume, perNode bool,
) (*api.PlanPlacement, error) {
	w, err := placement.NewWorkload(o, powers)
	if err != nil {
		return nil, err
	}

	w.Shared = shared

	if err := f.awaitSync(ctx); err != nil {
		return nil, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	return f.state.Forecast(w, f.podsOf[w.Owner()], perNode), nil
}

// Rebalance returns which pods to move so that apps are spread and the fullest nodes have less load. It only moves pods
// for which mayMove returns true.
func (f *Forecast) Rebalance(ctx context.Context, mayMove func(*api.Pod) bool) (*api.Rebalance, error) {
	if err := f.awaitSync(ctx); err != nil {
		return nil, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	plan := placement.PlanRebalance(f.state, mayMove, maxMoves)

	return &plan.Rebalance, nil
}
