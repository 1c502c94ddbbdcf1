package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// TestQuorumAccidents drains nodes, rolls out good and bad changes, cuts power, and lets other apps compete for room
// and data, at random. Only a power cut may take the quorum, no node may get two members, and no pod may start on
// another's data. Everything is real except containers and disks. make chaos runs many seeds.
func TestQuorumAccidents(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 4, func(t *testing.T, seed uint64) {
		runQuorumSim(t, seed, 3+int(seed%2), func(s *quorumSim) {
			s.addFollower()
			s.requirePhase(s.rollOut("wiki", hostSpec("good:0", ""), time.Minute), api.RolloutComplete)
			home := s.listPodsOf("wiki")[0].Spec.Node

			for step := range 14 {
				s.causeQuorumAccident(step + 1)
				time.Sleep(time.Duration(s.rng.IntN(25_000)) * time.Millisecond)
				s.requireOnlyOn("wiki", home)
			}

			for _, node := range s.nodes {
				s.powerOn(node)
			}

			s.drain("", nil)
			s.excuseRepair()
			s.requirePhase(s.rollOut("db", quorumSpec("good:last"), 10*time.Minute), api.RolloutComplete)
			s.waitForStored("wiki is ready", 5*time.Minute, func() bool { return s.getApp("wiki").Status.Ready == 1 })
			s.requireOnlyOn("wiki", home)
		})
	})
}

func TestDrainWaitsForMissingMember(t *testing.T) {
	skipIfRacing(t)

	for _, volumes := range []string{api.DrainKeepsVolumes, api.DrainMovesVolumes} {
		t.Run(volumes, func(t *testing.T) {
			runQuorumSim(t, 1, 4, func(s *quorumSim) {
				members := s.listPodsOf("db")
				node := members[1].Spec.Node

				s.powerOff(s.findNode(members[0].Spec.Node))
				s.drain(node, &api.Drain{Deadline: "5s", Volumes: volumes})
				time.Sleep(30 * time.Second)

				if st := s.getDrain(
					node,
				); st.Phase != api.DrainBlocked ||
					!strings.HasSuffix(st.BlockedBy, "missing db-0") {
					s.t.Fatalf("got the drain %+v, want one that is blocked by db-0", st)
				}

				s.excuse()
				s.drain(node, &api.Drain{Volumes: volumes, Force: new(true)})
				s.waitFor("the drain ends", time.Minute, func() bool { return s.getDrain(node).Phase == api.DrainDone })
			})
		})
	}
}

func TestDrainKeepsMembersWithoutVolumesApart(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("db", `{"image":"good:1","replicas":3,"stateful":{}}`, time.Minute)
		tc.changeNode("w1", func(n *api.Node) { n.Spec.Drain = &api.Drain{} })
		time.Sleep(time.Minute)
		tc.requireReady("", 2)

		tc.changeNode("w1", func(*api.Node) {})
		tc.waitFor("the member is back", time.Minute, func() bool { return tc.countReady("") == 3 })
	})
}

func TestMembersAreNotRestartedWithoutQuorum(t *testing.T) {
	skipIfRacing(t)

	runQuorumSim(t, 1, 3, func(s *quorumSim) {
		s.isExpired.Store(true)
		time.Sleep(time.Minute)

		for _, pod := range s.listPodsOf("db") {
			if pod.Status.Ready || pod.Status.Restarts() > 0 {
				s.t.Errorf("got the status %+v, want one that is neither ready nor restarted", pod.Status)
			}
		}

		s.excuse()
		s.applyApp("db", quorumSpec("good:repaired"))
		s.waitFor(
			"all members have the repair",
			10*time.Second,
			func() bool { return s.getApp("db").Status.Updated == 3 },
		)
	})
}

// TestUpgradedMembersAreNotRolledBack lets an update fail on the last member. Neither that, nor the replacement of a
// pod, nor a mistyped correction may start the previous version on the other members.
func TestUpgradedMembersAreNotRolledBack(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("db", quorumSpec("good:1"), time.Minute)
		tc.requirePhase(tc.rollOut("db", quorumSpec("absent:1"), time.Minute), api.RolloutRolledBack)
		tc.waitFor(
			"the rollback ends",
			time.Minute,
			func() bool { return tc.getApp("db").Status.Rollout.Phase.Terminal() },
		)

		tc.machine[tc.listPodsOf("db")[0].Spec.Node].breakImage("good")
		tc.requirePhase(tc.rollOut("db", quorumSpec("good:2"), 2*time.Minute), api.RolloutPaused)
		tc.requirePhase(tc.rollOut("db", quorumSpec("absent:2"), 2*time.Minute), api.RolloutPaused)

		if err := client.Of(tc.client, api.Pods).
			Delete(tc.ctx, tc.ns, tc.listPodsOf("db")[2].Meta.Name, ""); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Minute)

		for _, pod := range tc.listPodsOf("db")[1:] {
			if !strings.HasPrefix(pod.Spec.Image, "good:2") {
				t.Errorf("%s has the image %s, want good:2", pod.Meta.Name, pod.Spec.Image)
			}
		}
	})
}

func TestAppsStayWithHostDirectories(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		rollOut := func(name, image, settings string, want api.RolloutPhase) (nodes []string) {
			t.Helper()
			tc.requirePhase(tc.rollOut(name, hostSpec(image, settings), 2*time.Minute), want)
			time.Sleep(20 * time.Second)

			for _, pod := range tc.listPodsOf(name) {
				nodes = append(nodes, pod.Spec.Node)
			}

			return nodes
		}
		check := func(what string, got []string, want ...string) {
			t.Helper()

			if !slices.Equal(got, want) {
				t.Errorf("%s: got the nodes %v, want %v", what, got, want)
			}
		}

		tc.setNamespace(hostNamespace)

		const inZone3 = `,"placement":{"require":{"zone":"z3"}}`

		check("replicas", rollOut("wiki", "good:1", `,"replicas":2`, api.RolloutComplete), "w1", "w1")
		rollOut("wiki", "good:1", `,"replicas":0`, api.RolloutComplete)

		const elsewhere = `,"placement":{"prefer":{"zone":"z2"}}`

		check("scaled up", rollOut("wiki", "good:2", elsewhere, api.RolloutComplete), "w1")
		check("failed move", rollOut("wiki", "absent:1", inZone3, api.RolloutRolledBack), "w1")
		check("move", rollOut("wiki", "good:3", inZone3, api.RolloutComplete), "w3")

		members := rollOut("db", "good:1", `,"replicas":2,"stateful":{}`+elsewhere, api.RolloutComplete)
		rollOut("db", "good:1", `,"replicas":0,"stateful":{}`, api.RolloutComplete)
		check("members", rollOut("db", "good:2", `,"replicas":2,"stateful":{}`, api.RolloutComplete), members...)
		check("first members", members, "w2", "w1")

		collectors := rollOut("logs", "good:1", `,"per_node":true`, api.RolloutComplete)
		check("collectors", slices.Sorted(slices.Values(collectors)), "w1", "w2", "w3")
	})
}

// TestSuccessorWaitsForHostDirectory replaces a pod that still runs on a node without its agent, and then renames
// its app. The observer of the simulation fails the test if two pods run.
func TestSuccessorWaitsForHostDirectory(t *testing.T) {
	skipIfRacing(t)

	runQuorumSim(t, 1, 3, func(s *quorumSim) {
		s.rollOut("wiki", hostSpec("ignores-term:1", ""), time.Minute)

		node := s.findNode(s.listPodsOf("wiki")[0].Spec.Node)
		node.stop()
		node.stop = nil
		s.signals.set(node.name, health.GossipAlive, agentDisconnected)
		s.applyApp("wiki", hostSpec("ignores-term:2", ""))
		time.Sleep(90 * time.Second)
		s.powerOn(node)
		s.requirePhase(s.waitForRollout("wiki", 2, 3*time.Minute), api.RolloutComplete)

		s.applyApp("wiki-renamed", hostSpec("good:2", ""))
		time.Sleep(time.Second)
		s.check(client.Of(s.client, api.Apps).Delete(s.ctx, s.ns, "wiki", ""))
		s.requirePhase(s.waitForRollout("wiki-renamed", 1, 3*time.Minute), api.RolloutComplete)
		s.requireOnlyOn("wiki-renamed", node.name)
	})
}

var hostNamespace = api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv"}, MaxPriority: new(80)}}

// hostSpec declares an app that admission lets share its host directory, and leave it.
func hostSpec(image, settings string) string {
	const host = `"mounts":{"/data":{"host":"/srv","writers":"node"}},"deletion_protection":false`
	return fmt.Sprintf(`{"image":%q,%s%s}`, image, host, settings)
}

// quorumSpec declares three members with default settings.
func quorumSpec(image string) string {
	return fmt.Sprintf(
		`{"image":%q,"replicas":3,"stateful":{},"cpu":"1500m","ports":{"db":"80"},"health":{"tcp":true},`+
			`"mounts":{"/data":{"volume":"data","size":"1Gi"}}}`,
		image,
	)
}

// listPodsOf returns the pods of an app in the order of their names.
func (tc *testCluster) listPodsOf(app string) []*api.Pod {
	return slices.DeleteFunc(tc.listPods(), func(pod *api.Pod) bool { return pod.Spec.App != app })
}

// quorumSim has the app db, whose members are ready only while two of them run.
type quorumSim struct {
	moveSim

	isExpired    atomic.Bool // no member is ready
	excusedUntil time.Time
	owners       map[string]string // the ordinal that has first mounted data, by its ID
}

func runQuorumSim(t *testing.T, seed uint64, nodes int, run func(*quorumSim)) {
	synctest.Test(t, func(t *testing.T) {
		s := &quorumSim{moveSim: moveSim{startEmptyDiskSim(t, seed, nodes)}, owners: map[string]string{}}
		defer s.stop()

		for _, node := range s.nodes {
			node.Storage.SetDisk(100<<30, moveRoundTime)
			node.Storage.Mounted = s.checkOwner
			node.Check = s.checkPeers
		}

		s.waitForStored("all nodes are ready", time.Minute, func() bool {
			return !slices.ContainsFunc(s.listNodes(), func(n *api.Node) bool { return !n.Status.Health.Schedulable() })
		})
		s.setNamespace(hostNamespace)
		s.requirePhase(s.rollOut("db", quorumSpec("good:0"), time.Minute), api.RolloutComplete)

		var observer sync.WaitGroup
		defer observer.Wait()

		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()

		observer.Go(func() { s.observe(ctx) })
		run(s)
	})
}

func (s *quorumSim) checkPeers() error {
	if len(s.listRunning("db")) < 2 || s.isExpired.Load() {
		return errors.New("no quorum")
	}

	return nil
}

func (s *quorumSim) checkOwner(p *api.Pod, name, id string, before hollow.Volume) {
	s.checkMount(p, name, id, before)

	s.update(func() {
		user := p.Spec.ChooseHostname(p.Meta.Name)

		s.owners[id] = cmp.Or(s.owners[id], user)
		if s.owners[id] != user {
			s.t.Errorf("pod %s starts on the data of %s", p.Meta.Name, s.owners[id])
		}
	})
}

// observe checks the containers on the machines until ctx ends.
func (s *quorumSim) observe(ctx context.Context) {
	hadQuorum := true

	for wait.Sleep(ctx, 50*time.Millisecond) == nil && !s.t.Failed() {
		members := s.listRunning("db")

		s.update(func() {
			if hadQuorum && len(members) < 2 && time.Now().After(s.excusedUntil) {
				s.t.Errorf("%s: the quorum is taken, and only %v runs", time.Now().Format(time.TimeOnly), members)
			}
		})

		hadQuorum = len(members) >= 2

		for _, node := range s.nodes {
			for _, app := range []string{"db", "wiki"} {
				if pods := s.listRunningOn(node, app); len(pods) > 1 {
					s.t.Errorf("node %s runs %v", node.name, pods)
				}
			}
		}
	}
}

// excuse allows the loss of the quorum in the next seconds.
func (s *quorumSim) excuse() {
	s.update(func() { s.excusedUntil = time.Now().Add(workload.DetectionTime) })
}

// excuseRepair must precede a rollout. If no member is ready, that replaces all at once, also those whose machines
// have just come back and so have a quorum for a moment.
func (s *quorumSim) excuseRepair() {
	if s.getApp("db").Status.Ready == 0 {
		s.excuse()
	}
}

func (s *quorumSim) cutPower(node *diskNode) {
	s.excuse()
	s.powerOff(node)
}

func (s *quorumSim) requireOnlyOn(app, node string) {
	for _, pod := range s.listPodsOf(app) {
		if cmp.Or(pod.Spec.Node, node) != node {
			s.t.Fatalf("%s is on node %s, want %s, which has its data", pod.Meta.Name, pod.Spec.Node, node)
		}
	}
}

func (s *quorumSim) causeQuorumAccident(step int) {
	node := s.nodes[s.rng.IntN(len(s.nodes))]
	image := fmt.Sprint("good:", step)

	drain := func(volumes string) {
		s.changeNode(node.name, func(n *api.Node) { n.Spec.Drain = &api.Drain{Deadline: "10s", Volumes: volumes} })
	}
	update := func(spec string) {
		s.excuseRepair()
		s.applyApp("db", spec)
	}
	accidents := []struct {
		name  string
		cause func()
	}{
		{"drain", func() { drain(api.DrainMovesVolumes) }},
		{"drain, and keep the volumes", func() { drain(api.DrainKeepsVolumes) }},
		{"undrain all", func() { s.drain("", nil) }},
		{"cut the power", func() { s.cutPower(node) }},
		{"power all on", func() {
			for _, node := range s.nodes {
				s.powerOn(node)
			}
		}},
		{"restart the server", func() {
			s.stopServer()
			s.startServer(s.store.Copy(0), false)
		}},
		{"update", func() { update(quorumSpec(image)) }},
		{"update to more than fits", func() { update(strings.Replace(quorumSpec(image), "1500m", "64", 1)) }},
		{"update the app with a host directory", func() { s.applyApp("wiki", hostSpec(image, "")) }},
		{"take the room", func() {
			s.applyApp("hog", `{"image":"good:1","replicas":4,"cpu":"7","placement":{"priority":80}}`)
		}},
		{"take the volumes", func() {
			s.applyJob("thief", `{"image":"good:1","mounts":{"/data":{"volume":"data-2"}}}`)
			_, _ = s.tryApplyApp("cache", quorumSpec(image)) // checkOwner has the verdict
		}},
	}

	accident := accidents[s.rng.IntN(len(accidents))]
	s.t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), node.name, accident.name)
	accident.cause()
}
