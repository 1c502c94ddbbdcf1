package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// oracle checks placements in the simplest way: it compares the objects, and keeps no sums.
type oracle struct {
	nodes  map[string]*api.Node
	podsOf map[string][]*api.Pod // by node
}

func newOracle(nodes []*api.Node) *oracle {
	o := &oracle{map[string]*api.Node{}, map[string][]*api.Pod{}}
	for _, n := range nodes {
		o.nodes[n.Meta.Name] = n
	}

	return o
}

func (o *oracle) domainOf(node, label string) (value string, ok bool) {
	if label == api.DomainNode {
		return node, true
	}

	value, ok = o.nodes[node].Meta.Labels[label]

	return value, ok
}

// count returns the number of matching pods in the domain of a node.
func (o *oracle) count(node, label string, matches func(*api.Pod) bool) (n int) {
	domain, ok := o.domainOf(node, label)
	if !ok {
		return 0
	}

	for other, pods := range o.podsOf {
		if d, ok := o.domainOf(other, label); ok && d == domain {
			for _, pod := range pods {
				if matches(pod) {
					n++
				}
			}
		}
	}

	return n
}

// isOpen reports whether a node takes a pod if other pods are ignored.
func (o *oracle) isOpen(node string, pod *api.Pod) bool {
	n := o.nodes[node]
	at := api.Deref(pod.Spec.Placement)
	if n.Status.Health.Verdict != api.VerdictReady || n.Spec.Cordoned || n.Spec.Drain != nil {
		return false
	}

	for key, taint := range n.Spec.Taints {
		value, _, _ := strings.Cut(taint, ":")
		if !slices.Contains(at.Tolerate, key) && !slices.Contains(at.Tolerate, key+"="+value) {
			return false
		}
	}

	return at.Require["zone"] == "" || at.Require["zone"] == n.Meta.Labels["zone"]
}

// findViolation returns what a pod on a node would violate, or "".
func (o *oracle) findViolation(node string, pod *api.Pod) string {
	if !o.isOpen(node, pod) {
		return "the node is closed for the pod"
	}

	n := o.nodes[node]
	at := api.Deref(pod.Spec.Placement)
	cpu, memory := pod.Spec.Requests()
	for _, other := range o.podsOf[node] {
		c, m := other.Spec.Requests()
		cpu += c
		memory += m

		if slices.ContainsFunc(other.Spec.NodePorts(), func(p api.Port) bool {
			return slices.Contains(pod.Spec.NodePorts(), p)
		}) {
			return "port of " + other.Meta.Name
		}
	}

	has := n.Status.Allocatable
	if cpu > has.CPU.Milli() || memory > has.Memory.Bytes() || len(o.podsOf[node]) >= has.Pods {
		return "capacity"
	}

	isOf := func(app string) func(*api.Pod) bool { return func(p *api.Pod) bool { return p.Spec.App == app } }
	if at.OnePer != "" {
		if _, ok := o.domainOf(node, at.OnePer); !ok || o.count(node, at.OnePer, isOf(pod.Spec.App)) > 0 {
			return "one_per"
		}
	}

	for app, label := range at.AntiAffinity {
		if o.count(node, label, isOf(app)) > 0 {
			return "anti_affinity to " + app
		}
	}

	total := map[string]int{} // pods by app
	for other, pods := range o.podsOf {
		for _, p := range pods {
			total[p.Spec.App]++

			label, repels := api.Deref(p.Spec.Placement).AntiAffinity[pod.Spec.App]
			there, ok := o.domainOf(other, label)
			here, isHere := o.domainOf(node, label)
			if repels && ok && isHere && there == here {
				return "anti_affinity of " + p.Meta.Name
			}
		}
	}

	for app, label := range at.Affinity {
		isFirst := app == pod.Spec.App && total[app] == 0
		lacksPod := o.count(node, label, isOf(app)) == 0 && !isFirst
		if _, ok := o.domainOf(node, label); !ok || lacksPod {
			return "affinity to " + app
		}
	}

	if at.MaxSkew != nil {
		if _, ok := o.domainOf(node, at.Spread); !ok {
			return "no label " + at.Spread
		}

		isSame := func(p *api.Pod) bool { return p.Spec.App == pod.Spec.App && p.Spec.Revision == pod.Spec.Revision }
		for other := range o.nodes {
			_, ok := o.domainOf(other, at.Spread)
			if ok && o.isOpen(other, pod) &&
				o.count(node, at.Spread, isSame)+1-o.count(other, at.Spread, isSame) > *at.MaxSkew {
				return "max_skew"
			}
		}
	}

	return ""
}

func drawNodes(t *rapid.T) (nodes []*api.Node) {
	for i := range rapid.IntRange(0, 7).Draw(t, "nodes") {
		n := placementtest.NewNode(
			fmt.Sprintf("w%d", i), fmt.Sprintf("%dm", 100*rapid.IntRange(1, 12).Draw(t, "cpu")), "1Gi",
		)
		n.Status.Allocatable.Pods = rapid.IntRange(1, 5).Draw(t, "pods of a node")
		if zone := rapid.SampledFrom([]string{"a", "b", "c", ""}).Draw(t, "zone"); zone != "" {
			n.Meta.Labels = map[string]string{"zone": zone}
		}

		n.Status.Health.Verdict = rapid.SampledFrom([]api.Verdict{
			api.VerdictReady, api.VerdictReady, api.VerdictReady, api.VerdictDead,
		}).Draw(t, "verdict")
		n.Spec.Cordoned = rapid.IntRange(0, 5).Draw(t, "cordoned") == 0
		if rapid.IntRange(0, 3).Draw(t, "has taint") == 0 {
			n.Spec.Taints = map[string]string{
				"dedicated": rapid.SampledFrom([]string{"x:no_schedule", "y:no_execute"}).Draw(t, "taint"),
			}
		}

		if rapid.IntRange(0, 9).Draw(t, "has drain") == 0 {
			n.Spec.Drain = new(api.Drain)
		}

		nodes = append(nodes, n)
	}

	return nodes
}

var apps = []string{"p", "q", "r"}

// drawPlacements returns the placement of each app.
func drawPlacements(t *rapid.T) map[string]*api.Placement {
	placements := map[string]*api.Placement{}
	domain := func(field string) string { return rapid.SampledFrom([]string{"node", "zone"}).Draw(t, field) }
	for _, app := range apps {
		at := &api.Placement{Priority: new(rapid.SampledFrom([]int{20, 50, 50, 80}).Draw(t, "priority"))}
		if rapid.Bool().Draw(t, "has spread") {
			at.Spread = domain("spread")
			if rapid.Bool().Draw(t, "has max_skew") {
				at.MaxSkew = new(rapid.IntRange(1, 2).Draw(t, "max_skew"))
			}
		}

		if rapid.IntRange(0, 3).Draw(t, "has one_per") == 0 {
			at.OnePer = domain("one_per")
		}

		if rapid.IntRange(0, 3).Draw(t, "has affinity") == 0 {
			at.Affinity = map[string]string{rapid.SampledFrom(apps).Draw(t, "affinity to"): domain("affinity")}
		}

		if rapid.IntRange(0, 3).Draw(t, "has anti_affinity") == 0 {
			at.AntiAffinity = map[string]string{
				rapid.SampledFrom(apps).Draw(t, "anti_affinity to"): domain("anti_affinity"),
			}
		}

		if rapid.IntRange(0, 3).Draw(t, "has toleration") == 0 {
			at.Tolerate = []string{rapid.SampledFrom([]string{"dedicated", "dedicated=x"}).Draw(t, "toleration")}
		}

		if rapid.IntRange(0, 4).Draw(t, "has require") == 0 {
			at.Require = map[string]string{"zone": "a"}
		}

		placements[app] = at
	}

	return placements
}

// drawPod returns a pod of any app.
func drawPod(t *rapid.T, i int, placements map[string]*api.Placement) *api.Pod {
	app := rapid.SampledFrom(apps).Draw(t, "app")
	pod := placementtest.NewPod(
		fmt.Sprintf("%s-%d", app, i),
		app,
		fmt.Sprintf("%dm", 100*rapid.IntRange(1, 5).Draw(t, "cpu of a pod")),
		"16Mi",
		placements[app],
	)
	pod.Status.Ready = rapid.IntRange(0, 4).Draw(t, "ready") > 0

	return pod
}

// drawRunning places up to n random pods where they violate nothing.
func drawRunning(t *rapid.T, o *oracle, n int, draw func(i int) *api.Pod) (pods []*api.Pod) {
	names := slices.Sorted(maps.Keys(o.nodes))
	for i := range rapid.IntRange(0, n).Draw(t, "running pods") {
		pod := draw(i)

		if len(names) == 0 {
			continue
		}

		pod.Spec.Node = rapid.SampledFrom(names).Draw(t, "node")
		if o.findViolation(pod.Spec.Node, pod) == "" {
			o.podsOf[pod.Spec.Node] = append(o.podsOf[pod.Spec.Node], pod)
			pods = append(pods, pod)
		}
	}

	return pods
}

func newStateOf(nodes []*api.Node, pods []*api.Pod) *State {
	s := NewStateWithoutVolumes()
	for _, n := range nodes {
		s.SetNode(n)
	}

	for _, pod := range pods {
		s.SetPod(pod)
	}

	return s
}

func getLoads(s *State) (free []amounts) {
	for _, l := range s.loads {
		free = append(free, l.free.amounts)
	}

	return free
}

// TestPlanKeepsInvariants checks plans for random clusters. No placement rule is violated, and no pod that fits
// a node stays without one. Only pods of a lower priority are preempted, and no more than necessary. Equal inputs
// have equal plans, and all sums are correct afterwards.
func TestPlanKeepsInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := drawNodes(t)
		placements := drawPlacements(t)
		allowances := map[string]int{}
		for _, app := range apps {
			allowances["default/"+app] = rapid.IntRange(0, 3).Draw(t, "allowance")
		}

		draw := func(i int) *api.Pod {
			pod := drawPod(t, i, placements)
			if rapid.Bool().Draw(t, "host_network") {
				pod.Spec.HostNetwork = new(true)
				pod.Spec.Ports = map[string]api.Port{"a": rapid.SampledFrom([]api.Port{"80", "80/udp"}).Draw(t, "port")}
			}

			return pod
		}
		o := newOracle(nodes)

		running := drawRunning(t, o, 8, draw)
		var pending []Candidate
		for i := range rapid.IntRange(1, 12).Draw(t, "pending pods") {
			pending = append(pending, NewCandidate(draw(100+i)))
		}

		compute := func() (*State, Decisions) {
			s := newStateOf(nodes, running)
			return s, s.Plan(sorted(pending), 1000, func(app string, _ int) int { return allowances[app] })
		}
		s, plan := compute()
		if _, other := compute(); other.String() != plan.String() {
			t.Fatalf("equal inputs have different plans:\n%s\n%s", plan, other)
		}

		if len(plan) != len(pending) {
			t.Fatalf("the plan has %d decisions for %d pods", len(plan), len(pending))
		}

		checkDecisions(t, o, plan)

		for _, d := range plan {
			s.RemovePod(d.Pod.Meta.UID)
		}

		if got, want := getLoads(s), getLoads(newStateOf(nodes, running)); !slices.Equal(got, want) {
			t.Fatalf("free resources are %v without the planned pods, want %v", got, want)
		}
	})
}

// checkDecisions applies the decisions one by one, and checks each.
func checkDecisions(t *rapid.T, o *oracle, plan Decisions) {
	reservedCPU := map[string]int64{}

	reservedPods := map[string]int{} // for preempting pods, by node
	isPreempted := map[string]bool{}
	last := api.Deref(plan[0].Pod.Spec.Placement.Priority)
	for _, d := range plan {
		priority := *d.Pod.Spec.Placement.Priority
		if priority > last {
			t.Fatalf("%s of priority %d comes after one of priority %d", d.Pod.Meta.Name, priority, last)
		}

		last = priority

		if d.Node != "" {
			if violation := o.findViolation(d.Node, d.Pod); violation != "" {
				t.Fatalf("%s on %s violates %s\n%s", d.Pod.Meta.Name, d.Node, violation, plan)
			}

			o.podsOf[d.Node] = append(o.podsOf[d.Node], d.Pod)
			continue
		}

		for name := range o.nodes {
			if o.findViolation(name, d.Pod) == "" && reservedCPU[name] == 0 {
				t.Fatalf("%s fits %s, but has no node: %s\n%s", d.Pod.Meta.Name, name, d.Message, plan)
			}
		}

		if d.Nominated == "" {
			continue
		}

		for _, victim := range d.Preempted {
			if *victim.Spec.Placement.Priority >= priority || victim.Spec.Node != d.Nominated ||
				isPreempted[victim.Meta.UID] {
				t.Fatalf("%s of priority %d must not preempt %s\n%s", d.Pod.Meta.Name, priority, victim.Meta.Name, plan)
			}

			isPreempted[victim.Meta.UID] = true
		}

		cpu, _ := d.Pod.Spec.Requests()
		reservedCPU[d.Nominated] += cpu
		reservedPods[d.Nominated]++

		has := o.nodes[d.Nominated].Status.Allocatable
		freeCPU := has.CPU.Milli() - reservedCPU[d.Nominated]
		freePods := has.Pods - reservedPods[d.Nominated]
		for _, other := range o.podsOf[d.Nominated] {
			if c, _ := other.Spec.Requests(); !isPreempted[other.Meta.UID] {
				freeCPU -= c
				freePods--
			}
		}

		if freeCPU < 0 || freePods < 0 {
			t.Fatalf("%s does not fit %s after the preemption\n%s", d.Pod.Meta.Name, d.Nominated, plan)
		}

		for _, victim := range d.Preempted {
			if c, _ := victim.Spec.Requests(); freeCPU-c >= 0 && freePods >= 1 {
				t.Fatalf("%s is preempted without need\n%s", victim.Meta.Name, plan)
			}
		}
	}
}

// TestRebalanceKeepsInvariants checks the moves of random clusters. Each move violates nothing and improves the
// cluster, in the order that PlanRebalance documents. No pod moves twice or without permission, and the state is
// unchanged afterwards.
func TestRebalanceKeepsInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := drawNodes(t)
		placements := drawPlacements(t)
		o := newOracle(nodes)
		pods := drawRunning(t, o, 14, func(i int) *api.Pod { return drawPod(t, i, placements) })
		s := newStateOf(nodes, pods)
		mayMove := func(pod *api.Pod) bool { return pod.Spec.App != "r" }
		limit := rapid.IntRange(1, 4).Draw(t, "limit")

		placed := maps.Clone(s.placed)
		free := getLoads(s)
		plan := PlanRebalance(s, mayMove, limit)
		if other := PlanRebalance(s, mayMove, limit); other.String() != plan.String() {
			t.Fatalf("the second plan differs:\n%s\n%s", plan, other)
		}

		for uid, p := range placed {
			if s.placed[uid].node != p.node {
				t.Fatalf("%s is on another node after the plan", uid)
			}
		}

		if got := getLoads(s); !slices.Equal(free, got) || len(plan.Moves) > limit {
			t.Fatalf("free resources are %v, want %v; %d moves, want at most %d", got, free, len(plan.Moves), limit)
		}

		r := &rebalance{State: s}

		imbalance := func() []int {
			measures := o.measureSpread(placements)
			for _, i := range r.listFullest() {
				load, _ := r.loadOf(i, nil, 0)
				measures = append(measures, load)
			}

			return measures
		}
		before := imbalance()
		hasMoved := map[string]bool{}
		for _, m := range plan.Moves {
			pod := pods[slices.IndexFunc(pods, func(pod *api.Pod) bool { return pod.Meta.UID == m.UID })]
			if hasMoved[m.UID] || !mayMove(pod) || !pod.Status.Ready || m.From == m.To ||
				o.nodes[m.From].Spec.Closed() != "" {
				t.Fatalf("%s must not move\n%s", pod.Meta.Name, plan)
			}

			hasMoved[m.UID] = true
			if violation := o.findViolation(m.To, pod); violation != "" {
				t.Fatalf("%s on %s violates %s before the old pod has stopped\n%s",
					pod.Meta.Name, m.To, violation, plan)
			}

			o.podsOf[m.From] = slices.DeleteFunc(slices.Clone(o.podsOf[m.From]), func(other *api.Pod) bool {
				return other == pod
			})
			if violation := o.findViolation(m.To, pod); violation != "" {
				t.Fatalf("%s on %s violates %s after the old pod has stopped\n%s", pod.Meta.Name, m.To, violation, plan)
			}

			o.podsOf[m.To] = append(o.podsOf[m.To], pod)
			r.movePod(m.UID, s.indexOf(m.To))

			after := imbalance()
			if slices.Compare(after, before) >= 0 {
				t.Fatalf("%s does not improve the cluster: %v after %v\n%s", m, after, before, plan)
			}

			before = after
		}
	})
}

// measureSpread returns the number of pods without the label over which they spread, and the sums of the squares
// of the pods of a revision in a domain and on a node. Lower numbers are better.
func (o *oracle) measureSpread(placements map[string]*api.Placement) []int {
	zones := map[string]bool{}
	for name := range o.nodes {
		if zone, ok := o.domainOf(name, "zone"); ok {
			zones[zone] = true
		}
	}

	withoutLabel := 0
	perDomain := map[string]int{}
	perNode := map[string]int{}
	for name, pods := range o.podsOf {
		for _, pod := range pods {
			revision := pod.Spec.App + "@" + pod.Spec.Revision
			perNode[revision+" "+name]++

			at := cmp.Or(placements[pod.Spec.App], &api.Placement{})
			if at.Spread == "" {
				if zone, _ := o.domainOf(name, "zone"); len(zones) > 1 {
					perDomain[revision+" "+zone]++
				}

				continue
			}

			if domain, ok := o.domainOf(name, at.Spread); ok {
				perDomain[revision+" "+domain]++
			} else {
				withoutLabel++
			}
		}
	}

	sumSquares := func(counts map[string]int) (sum int) {
		for _, n := range counts {
			sum += n * n
		}

		return sum
	}

	return []int{withoutLabel, sumSquares(perDomain), sumSquares(perNode)}
}
