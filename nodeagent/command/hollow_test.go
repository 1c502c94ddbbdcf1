//go:build linux

package command

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/supervisor"
)

// Simulated nodes run pods like others, and one gossip member represents all of them.
// When their process ends, the cluster notices that all of them are gone.
func TestHollowNodes(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for gossip in real time")

	const nodes = 12

	cluster := testcluster.Start(t, testcluster.Config{})
	group := hollow.Group{
		Name:    "h",
		Nodes:   nodes,
		Zones:   3,
		Address: "127.0.0.1",
		CPU:     "4",
		Memory:  "4Gi",
		Pods:    10,
	}

	join := supervisor.JoinConfig{Server: cluster.Addr(), Token: cluster.NewJoinToken()}

	ctx, end := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- supervisor.RunHollow(ctx, group, join, hclog.NewNullLogger(), hclog.NewNullLogger()) }()

	verdicts := func(ctx context.Context) (of map[api.Verdict]int, why string, err error) {
		all, _, err := client.Of(cluster.Client(), api.Nodes).List(ctx, "", nil)
		of = map[api.Verdict]int{}
		for _, n := range all {
			of[n.Status.Health.Verdict]++
			why = n.Status.Health.Message
		}

		return of, why, err
	}
	cluster.Await("all are ready", func(ctx context.Context) (bool, error) {
		of, _, err := verdicts(ctx)
		return of[api.VerdictReady] == nodes, err
	})
	app := &api.App{Meta: api.Meta{Namespace: "default", Name: "web"}}

	app.Spec.Image = "web:1"
	app.Spec.Replicas = new(nodes)
	app.Spec.Placement = &api.Placement{OnePer: "node"}
	if _, err := client.Of(cluster.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	cluster.Await("each runs a pod", func(ctx context.Context) (bool, error) {
		pods, _, err := client.Of(cluster.Client(), api.Pods).List(ctx, "", nil)
		at := map[string]bool{}
		for _, p := range pods {
			if p.Status.Ready {
				at[p.Spec.Node] = true
			}
		}

		return len(at) == nodes && at["h-1"] && at[fmt.Sprint("h-", nodes)], err
	})
	end()

	if err := testkit.Receive(t, "the nodes end", ended); err != nil {
		t.Errorf("the nodes ended: %v", err)
	}

	cluster.Await("all are partitioned, and not declared dead", func(ctx context.Context) (bool, error) {
		of, why, err := verdicts(ctx)
		return of[api.VerdictPartitioned] == nodes && strings.Contains(why, "not declared dead"), err
	})
}
