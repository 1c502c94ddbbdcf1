package health

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// drawCluster returns permanent nodes, and those of up to three pools.
func drawCluster(t *rapid.T) (nodes []*api.Node) {
	for i := range rapid.IntRange(1, 12).Draw(t, "permanent") {
		nodes = append(nodes, &api.Node{Meta: api.Meta{Name: fmt.Sprint("w", i)}})
	}

	for i, size := range rapid.SliceOfN(rapid.IntRange(1, 40), 0, 3).Draw(t, "pools") {
		pool := &api.NodePool{Meta: api.Meta{Name: fmt.Sprint("pool", i)}}
		for j := range size {
			nodes = append(nodes, api.AsNodeOf(pool, api.Node{Meta: api.Meta{Name: fmt.Sprint("pool", i, "-", j)}}))
		}
	}

	return rapid.Permutation(nodes).Draw(t, "order")
}

func listVoters(nodes []*api.Node) (voters []api.Ref) {
	for _, n := range nodes {
		if !slices.Contains(voters, getVoter(n)) {
			voters = append(voters, getVoter(n))
		}
	}

	return voters
}

// judge stores and returns the health that CheckPodNetwork gives to nodes that are otherwise ready.
func judge(nodes []*api.Node) []api.NodeHealth {
	healths := slices.Repeat([]api.NodeHealth{{Verdict: api.VerdictReady}}, len(nodes))
	CheckPodNetwork(nodes, healths, func(string) bool { return true })

	for i, n := range nodes {
		n.Status.Health = healths[i]
	}

	return healths
}

// Liars are a minority of the voters, or any one of them, such as a pool with most of the machines. They report what
// they like, and drop packets so that honest nodes report them.
func TestLiarsTakeNoHealthyNodeOutOfService(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := drawCluster(t)
		voters := listVoters(nodes)
		liars := voters[:rapid.IntRange(1, max(1, (len(voters)-1)/2)).Draw(t, "liars")]
		isLiar := func(n *api.Node) bool { return slices.Contains(liars, getVoter(n)) }

		for range 3 { // each round starts from the health of the last
			victims := rapid.SliceOfN(rapid.SampledFrom(nodes), 1, 4).Draw(t, "victims")
			if rapid.Bool().Draw(t, "all") {
				victims = nodes
			}

			for _, n := range nodes {
				n.Status.Unreachable = nil
			}

			dropsPackets := rapid.Bool().Draw(t, "drops")
			isBroken := false

			for _, liar := range nodes {
				for _, victim := range victims {
					switch {
					case !isLiar(liar) || liar == victim:
						continue
					case dropsPackets:
						victim.Status.Unreachable = append(victim.Status.Unreachable, liar.Meta.Name)
					default:
						liar.Status.Unreachable = append(liar.Status.Unreachable, victim.Meta.Name)
					}

					isBroken = true
				}
			}

			healths := judge(nodes)
			for i, h := range healths {
				if !isLiar(nodes[i]) && !h.Schedulable() {
					t.Fatalf("the healthy %s is %+v beside the liars %v", nodes[i].Meta.Name, h, liars)
				}
			}

			if isBroken && !slices.ContainsFunc(healths, api.NodeHealth.IsSuspect) {
				t.Fatal("no end of a broken link is named")
			}
		}
	})
}

func TestANodeThatNobodyReachesIsTakenOutOfService(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := drawCluster(t)
		onlyPool := slices.DeleteFunc(slices.Clone(nodes), func(n *api.Node) bool { return api.PoolOf(n) != "pool0" })

		switch {
		case len(onlyPool) >= 3 && rapid.Bool().Draw(t, "one pool"):
			nodes = onlyPool
		case len(listVoters(nodes[1:])) < 2:
			return // nobody can tell which end is at fault
		}

		for _, n := range nodes[1:] {
			n.Status.Unreachable = []string{nodes[0].Meta.Name}
		}

		for i, h := range judge(nodes) {
			if (h.Reason == api.ReasonPodsUnreachable) != (i == 0) {
				t.Fatalf("%s is %+v, want only %s isolated", nodes[i].Meta.Name, h, nodes[0].Meta.Name)
			}
		}
	})
}

// A liar may wait until the cluster is weak.
func TestAFaultGivesAPoolNoMajority(t *testing.T) {
	newCluster := func() []*api.Node {
		nodes := []*api.Node{{Meta: api.Meta{Name: "w1"}}, {Meta: api.Meta{Name: "w2"}}}
		for _, name := range []string{"p1", "p2", "p3"} {
			pool := &api.NodePool{Meta: api.Meta{Name: "spot"}}
			nodes = append(nodes, api.AsNodeOf(pool, api.Node{Meta: api.Meta{Name: name}}))
		}

		return nodes
	}

	t.Run("a node has lost its network", func(t *testing.T) {
		nodes := newCluster()
		nodes[1].Status.Unreachable = []string{"w1", "p1", "p2", "p3"}
		judge(nodes)

		nodes[0].Status.Unreachable = []string{"p1", "p2", "p3"}

		if got := judge(nodes); !got[0].Schedulable() || got[1].Schedulable() {
			t.Errorf("got %+v, want w1 in service, and w2 isolated", got)
		}
	})

	t.Run("all other nodes are down", func(t *testing.T) {
		nodes := newCluster()
		nodes[2].Status.Unreachable = []string{"p2", "p3"}

		healths := slices.Repeat([]api.NodeHealth{{Verdict: api.VerdictReady}}, len(nodes))
		healths[0].Verdict = api.VerdictDead
		healths[1].Verdict = api.VerdictDead

		if CheckPodNetwork(nodes, healths, func(string) bool { return true }); !healths[2].Schedulable() {
			t.Errorf("got %+v, want p1 in service", healths[2])
		}
	})
}
