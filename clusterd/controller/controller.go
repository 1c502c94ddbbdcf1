// Package controller runs the controllers of the leading server. Each has a package of its own: app, job,
// service, route, hosts, address, access, node, namespace, volume, csi, move, restorecheck, content, token, image,
// oneoff, pool, healing and notification.
//
// Every controller is level-triggered. It reads one snapshot of the cluster, computes a plan with a pure
// function, and applies the plan through the API. A plan prints like a Terraform plan, which is its debug
// log and its golden test.
//
// Invariants: a plan is computed from a state that includes the controller's own last write. Its writes
// happen in one transaction, which requires that the object has not changed since. It may be applied
// completely, partly or twice, and the next plan leads to the same end.
package controller

import (
	"context"
	"net/http"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/access"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/address"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/app"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/content"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/csi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/healing"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/hosts"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/image"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/job"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/move"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/namespace"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/node"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/notification"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/oneoff"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/pool"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/restorecheck"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/route"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/service"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/token"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/volume"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Scheduler chooses nodes for pods and for volumes that move.
type Scheduler interface {
	app.Scheduler
	move.Scheduler
}

// Config has the dependencies of the controllers.
// The fence is the leader's fencing token, by which the API refuses the writes of a former leader.
type Config struct {
	Client    *client.Client   // its writes must carry the fence of the leader
	Cache     *reconcile.Cache // run by the caller, and shared with the scheduler
	Scheduler Scheduler        // if nil, pods are created without nodes, and no volume moves
	Signals   health.Source
	Leases    node.Leases
	Drivers   csi.Drivers
	Problems  notification.Problems
	Healing   healing.Finder // if nil, no status says that a workload cannot heal
	Vault     route.Vault    // its writes must carry the fence of the leader
	Log       hclog.Logger

	ClusterName string            // for messages to people; may be empty
	Webhooks    http.RoundTripper // sends notifications; if nil, they use the network
}

// Run runs all controllers until ctx ends, and then returns nil.
func Run(ctx context.Context, cfg Config) error {
	loops := []reconcile.Loop{
		job.NewLoop(),
		oneoff.NewLoop(),
		service.NewLoop(),
		service.NewHeadlessLoop(),
		address.NewLoop(),
		hosts.NewRouteLoop(),
		hosts.NewDomainLoop(),
		namespace.NewLoop(),
		volume.NewLoop(),
		csi.NewLoop(cfg.Drivers),
		restorecheck.NewLoop(),
		content.NewLoop(),
		token.NewLoop(),
		image.NewLoop(),
		notification.NewLoop(cfg.ClusterName, cfg.Problems, cfg.Vault, cfg.Webhooks),
		access.NewLoop(),
		node.NewLoop(cfg.Signals, cfg.Leases),
		node.NewDrainLoop(),
		pool.NewNodeLoop(),
		pool.NewSizeLoop(),
	}
	loops = append(loops, app.NewLoops(cfg.Scheduler)...)
	loops = append(loops, route.NewLoops(cfg.Vault, cfg.Log)...)

	if cfg.Scheduler != nil {
		loops = append(loops, move.NewLoop(cfg.Scheduler))
	}

	if cfg.Healing != nil {
		loops = append(loops, healing.NewLoops(cfg.Healing)...)
	}

	var wg sync.WaitGroup
	for _, loop := range loops {
		wg.Go(func() { loop.Run(ctx, cfg.Cache, cfg.Client, cfg.Log) })
	}

	wg.Wait()

	return nil
}
