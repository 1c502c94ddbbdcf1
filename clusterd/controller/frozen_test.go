package controller

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

// The controllers of this build take over a cluster of an earlier one. They must find nothing to do.
func TestFrozenClusterKeepsRunning(t *testing.T) {
	frozen.Each(t, frozen.Snapshot, func(t *testing.T, a *frozen.Archive) {
		synctest.Test(t, func(t *testing.T) {
			a.SleepUntilSaved(t)

			tc, startControllers := openFrozenCluster(t, a)
			want := tc.describeWorkloads()

			if a.IsComplete {
				tc.checkFrozenRevisions()
			}

			startControllers()
			time.Sleep(2 * time.Minute) // longer than a new leader waits for nodes and their leases
			synctest.Wait()

			got := tc.describeWorkloads()
			for ref := range got {
				if got[ref] != want[ref] {
					t.Errorf("%s: got %q, want %q", ref, got[ref], want[ref])
				}
			}

			for ref := range want {
				if got[ref] == "" {
					t.Errorf("%s is gone", ref)
				}
			}

			if !a.IsComplete {
				tc.checkScalingKeepsRevisions()
			} else if !t.Failed() {
				tc.releaseFrozenApps()
			}
		})
	})
}

// checkFrozenRevisions computes the hashes that apps and jobs have stored. A running app hides a changed hash, because
// it keeps the name of its revision until its next release.
func (tc *testCluster) checkFrozenRevisions() {
	contents := listFrozen(tc, api.Contents)

	for _, app := range listFrozen(tc, api.Apps) {
		source := api.ContentSource{Namespace: app.Meta.Namespace, Find: func(ref api.Ref) api.Any {
			if i := slices.IndexFunc(contents, func(c *api.Content) bool { return c.Ref() == ref }); i >= 0 {
				return contents[i]
			}

			return nil
		}}

		ro := app.Status.Rollout
		used := source.ListUsedKeys(app.Effective.PodTemplate, ro.Contents)

		if got := app.Effective.Revision(used, ro.Restarted); got != ro.Revision {
			tc.t.Errorf("%s has the revision %s, want the stored %s", app.Ref(), got, ro.Revision)
		}

		if got := api.HashContents(ro.Contents, ro.Restarted); got != ro.ContentsHash {
			tc.t.Errorf("%s has the hash of contents %s, want the stored %s", app.Ref(), got, ro.ContentsHash)
		}
	}

	for _, job := range listFrozen(tc, api.Jobs) {
		if got, want := job.Effective.Revision(), job.Status.Revision; want != "" && got != want {
			tc.t.Errorf("%s has the revision %s, want the stored %s", job.Ref(), got, want)
		}
	}
}

// describeWorkloads returns what must not change of each app, job and pod.
func (tc *testCluster) describeWorkloads() map[api.Ref]string {
	all := map[api.Ref]string{}

	for _, app := range listFrozen(tc, api.Apps) {
		ro := app.Status.Rollout
		all[app.Ref()] = fmt.Sprintf("generation %d, rollout %d of revision %s is %s, held since %s",
			app.Meta.Generation, ro.Number, ro.Revision, ro.Phase, ro.HeldSince)
	}

	for _, job := range listFrozen(tc, api.Jobs) {
		text := "revision " + job.Status.Revision
		for _, run := range job.Status.Runs {
			text += fmt.Sprintf(", run %s is %s", run.Name, run.Phase)
		}

		all[job.Ref()] = text
	}

	for _, pod := range listFrozen(tc, api.Pods) {
		all[pod.Ref()] = fmt.Sprintf("%s on %s, deleting: %t", pod.Meta.UID, pod.Spec.Node, pod.Meta.IsDeleting())
	}

	return all
}

// checkScalingKeepsRevisions changes the number of pods of each app, which makes its controller name the revision again.
func (tc *testCluster) checkScalingKeepsRevisions() {
	for _, app := range listFrozen(tc, api.Apps) {
		if app.Spec.Scale != nil || api.Deref(app.Spec.PerNode) || app.Status.Rollout.Phase != api.RolloutComplete {
			continue
		}

		want := app.Status.Rollout.Revision
		app.Spec.Replicas = new(1 - min(1, api.Desired(app)))

		app, err := client.Of(tc.client, api.Apps).Put(tc.ctx, app)
		if err != nil {
			tc.t.Fatal(err)
		}

		tc.ns = app.Meta.Namespace
		tc.waitFor("the change of replicas", time.Minute, func() bool {
			return tc.getApp(app.Meta.Name).Status.Rollout.Generation == app.Meta.Generation
		})

		if got := tc.getApp(app.Meta.Name).Status.Rollout.Revision; got != want {
			tc.t.Errorf("%s: got the revision %s after a change of replicas, want %s", app.Ref(), got, want)
		}
	}
}

// releaseFrozenApps releases an app with configs and secrets, and the one whose canary waits.
func (tc *testCluster) releaseFrozenApps() {
	tc.ns = "shop"

	if ro := tc.getApp("canary").Status.Rollout; ro.HeldSince.IsZero() || ro.Phase != api.RolloutInProgress {
		tc.t.Fatalf("the rollout of the canary is %+v, want it to wait for promotion", ro)
	}

	for _, name := range []string{"api", "canary"} {
		app := tc.getApp(name)
		app.Spec.Image = "good:1"
		app.Spec.Update = nil

		app, err := client.Of(tc.client, api.Apps).Put(tc.ctx, app)
		if err != nil {
			tc.t.Fatal(err)
		}

		tc.requirePhase(tc.waitForRollout(name, app.Meta.Generation, 5*time.Minute), api.RolloutComplete)
	}
}

func listFrozen[O api.Any](tc *testCluster, kind *api.Kind[O]) []O {
	tc.t.Helper()

	objects, _, err := client.Of(tc.client, kind).List(tc.ctx, "", nil)
	if err != nil {
		tc.t.Fatal(err)
	}

	return objects
}

// openFrozenCluster serves the store of an archive until the test ends. Its nodes are alive, and keep their pods.
func openFrozenCluster(t *testing.T, a *frozen.Archive) (tc *testCluster, startControllers func()) {
	store := apiserver.NewMemoryStore()
	frozen.FillStore(t, a, store.Commit)

	shared, err := keys.Parse(a.Read(t, "server/keys.json"))
	if err != nil {
		t.Fatal(err)
	}

	tc = &testCluster{
		t:        t,
		ctx:      t.Context(),
		signals:  newFakeSignals(),
		machine:  map[string]*machine{},
		registry: new(registry),
	}

	tc.server, err = apiserver.Open(tc.ctx, apiserver.Config{
		Name:          "s1",
		Store:         store,
		Keys:          shared,
		ClusterExists: true,
		Registry:      tc.registry,
		Simulator:     dryrun.Simulator{},
		Planner:       &testPlanner{tc: tc},
	})
	if err != nil {
		t.Fatal(err)
	}

	var serving, running sync.WaitGroup

	serverCtx, stopServer := context.WithCancel(context.WithoutCancel(tc.ctx))
	serving.Go(func() { _ = tc.server.Run(serverCtx) }) // it ends only with its context

	t.Cleanup(func() {
		running.Wait()
		stopServer()
		serving.Wait()
		tc.server.Close()
	})

	tc.client = client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}))

	started := map[string]bool{}
	for _, pod := range listFrozen(tc, api.Pods) {
		started[pod.Meta.UID] = true
	}

	for _, node := range listFrozen(tc, api.Nodes) {
		name := node.Meta.Name
		agent := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: name}))

		m := &machine{
			name:        name,
			subnet:      netip.MustParsePrefix(node.Effective.Subnet),
			pods:        client.Of(agent, api.Pods),
			started:     maps.Clone(started),
			badVersions: &tc.badVersions,
			ip:          100, // after the addresses of the frozen pods
		}

		running.Go(func() { m.run(tc.ctx) })
		tc.signals.set(name, health.GossipAlive, agentConnected)
	}

	return tc, func() {
		handler := tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "loops"})
		running.Go(func() { tc.followLeadership(tc.ctx, handler, tc.server.Feed()) })
	}
}
