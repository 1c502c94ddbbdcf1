package provider

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/blocked"
)

// cluster is shared by the resources of one run. Terraform starts a new provider process for
// each plan and apply.
type cluster struct {
	client    *client.Client // nil while the provider's configuration is unknown
	ca        []byte         // CA certificates of the cluster in PEM; empty: the system's
	namespace string         // default namespace; "" while it is unknown
	location  string         // of the Terraform state, see locateState

	// claimedFrom has hashes of this run's backend, workspace and provider block. Objects with the same value are
	// probably in the same Terraform state.
	claimedFrom string // meta.claimed_from of the objects that this run creates

	identity atomic.Pointer[api.MyCluster] // nil until the cluster has answered, see identify
	name     string                        // that clusterd login or clusterd dev has for the cluster; may be empty
	address  string                        // of the first server in the provider's configuration
	lostID   string                        // ID of a cluster whose resources are gone, from envLostCluster

	lostStates string   // comma-separated IDs of a lost Terraform state, from envLostState
	accepted   []string // objects whose changes may break others, from envAcceptEffects

	// hasStrictPlans fails a plan with a change that the cluster rejects until another object changes, such as a quota.
	hasStrictPlans bool
	waiter         blocked.Waiter // retries such rejected changes during apply

	caches   sync.Map // *objectCache by kind and namespace
	images   sync.Map // namespace → func() ([]*api.Image, error), see listLoadedImages
	problems sync.Map // api.Ref → *failure: problems of objects without changes
	edited   sync.Map // api.Ref → hcl.Attributes: states before the refresh, see noteEdits

	hasDeletedApp atomic.Bool // this apply has begun to delete an app, which may be the first half of a rename

	inventory   inventory // objects in the state and the plan
	nodeChanges nodeChanges
	appChanges  appChanges
	unchecked   sync.Map // api.Ref → *proposal: writes whose effects are unknown, see recheckWrite

	mu          sync.Mutex
	unreachable error // set if the cluster did not respond; further checks of the plan are skipped
}

// hasClient reports whether the provider is configured, and its configuration is known. c may be nil.
func (c *cluster) hasClient() bool { return c != nil && c.client != nil }

// planTimeout limits each check of a plan. Without a response the plan continues unchecked. The client
// notices sooner that a server is gone, so this limit is for a cluster that is only slow.
const planTimeout = 30 * time.Second

// callForPlan sends a request that checks the plan. After a request without a response, it
// returns the same error for all later requests.
// Otherwise each resource would wait for its own timeout.
func (c *cluster) callForPlan(ctx context.Context, request func(context.Context) error) error {
	if err := c.getOutage(); err != nil {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()

	err := request(limited)
	if err != nil && ctx.Err() == nil && limited.Err() != nil {
		err = api.Errorf(api.Unready, "no response within %s", planTimeout)
	}

	if api.Is(err, api.Unready) {
		c.mu.Lock()
		c.unreachable = err
		c.mu.Unlock()
	}

	return err
}

// getOutage returns the error of an earlier check that got no response, or nil.
func (c *cluster) getOutage() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.unreachable
}

// objectCache serves the reads of one kind in one namespace. Terraform refreshes objects one
// by one. From the fourth read on, the cache answers from a single list.
type objectCache[O api.Any] struct {
	objects   *client.Kind[O]
	namespace string

	mu         sync.Mutex
	reads      int
	items      map[string]O    // nil until listed
	dirty      map[string]bool // names of objects that this run has written
	listFailed bool            // the list failed: read objects one by one
}

// readsBeforeList spares a run with few resources the list of a whole namespace.
const readsBeforeList = 3

// getCache returns the cache for a kind in a namespace.
func getCache[O api.Any](c *cluster, k *api.Kind[O], namespace string) *objectCache[O] {
	s, _ := c.caches.LoadOrStore(k.Plural+"/"+namespace, &objectCache[O]{
		objects:   client.Of(c.client, k),
		namespace: namespace,
		dirty:     map[string]bool{},
	})

	return s.(*objectCache[O])
}

// get returns one object, from the list if possible, or else from the cluster.
func (oc *objectCache[O]) get(ctx context.Context, name string) (O, error) {
	if o := oc.getListed(ctx, name); !o.IsNil() {
		return o, nil
	}

	return oc.objects.Get(ctx, oc.namespace, name)
}

// getListed returns an object from the list, or nil if it must be read from the cluster. The
// first call that needs the list requests it, while others wait.
func (oc *objectCache[O]) getListed(ctx context.Context, name string) (o O) {
	oc.mu.Lock()
	defer oc.mu.Unlock()

	oc.reads++
	if oc.reads <= readsBeforeList || oc.listFailed || oc.dirty[name] {
		return o
	}

	if oc.items == nil {
		all, _, err := oc.objects.List(ctx, oc.namespace, nil)
		if err != nil {
			// A cancelled request says nothing about the list, so the next read may try again.
			oc.listFailed = ctx.Err() == nil
			return o
		}

		oc.items = make(map[string]O, len(all))
		for _, o := range all {
			oc.items[o.GetMeta().Name] = o
		}
	}

	return oc.items[name]
}

// invalidate makes later reads of an object bypass the list.
func (oc *objectCache[O]) invalidate(name string) {
	oc.mu.Lock()
	defer oc.mu.Unlock()

	oc.dirty[name] = true
}
