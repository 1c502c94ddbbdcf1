package controller

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// auditor checks every revision of the cluster, as the API stored it. These must never happen:
// - pods beyond the limit of their owner on nodes that are not dead: replicas and surge of an app, one
// per ordinal, one per node, parallelism of a run
// - more requests on a node than its capacity
// - more charges in a namespace than its quota
// - a pod whose phase goes back or whose node changes
// - two running pods of one ordinal, on any machine
type auditor struct {
	fail func(format string, args ...any)

	mu      sync.Mutex
	entries []entry
	seen    map[string]int64 // by kind: all changes up to this revision are known
	pods    map[string]*api.Pod
	apps    map[string]*api.App
	jobs    map[string]*api.Job
	nodes   map[string]*api.Node
	spaces  map[string]*api.Namespace
	volumes map[string]*api.Volume
	took    map[string]api.Charge // charges by namespace at the previous revision
	known   map[string]*api.Pod   // all pods that ever existed, by UID
}

// entry is one change of an object. All changes of a revision are applied together.
type entry struct {
	revision int64
	apply    func()
	made     *api.Pod // the pod, if it may be new
}

func newAuditor(fail func(format string, args ...any)) *auditor {
	return &auditor{
		fail:    fail,
		seen:    map[string]int64{},
		pods:    map[string]*api.Pod{},
		apps:    map[string]*api.App{},
		jobs:    map[string]*api.Job{},
		nodes:   map[string]*api.Node{},
		spaces:  map[string]*api.Namespace{},
		volumes: map[string]*api.Volume{},
		took:    map[string]api.Charge{},
		known:   map[string]*api.Pod{},
	}
}

// follow watches all kinds until ctx ends.
func (l *auditor) follow(ctx context.Context, c *client.Client) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		watchKind(ctx, l, c, api.Apps, func(o *api.App) entry { return entry{apply: keep(l.apps, o)} }, l.apps)
	})
	wg.Go(func() {
		watchKind(ctx, l, c, api.Jobs, func(o *api.Job) entry { return entry{apply: keep(l.jobs, o)} }, l.jobs)
	})
	wg.Go(func() {
		watchKind(ctx, l, c, api.Nodes, func(o *api.Node) entry { return entry{apply: keep(l.nodes, o)} }, l.nodes)
	})
	wg.Go(func() {
		watchKind(
			ctx,
			l,
			c,
			api.Namespaces,
			func(o *api.Namespace) entry { return entry{apply: keep(l.spaces, o)} },
			l.spaces,
		)
	})
	wg.Go(func() {
		watchKind(
			ctx, l, c, api.Volumes, func(o *api.Volume) entry { return entry{apply: keep(l.volumes, o)} }, l.volumes,
		)
	})
	wg.Go(func() { watchKind(ctx, l, c, api.Pods, l.pod, l.pods) })
}

func key(o api.Any) string { return o.GetMeta().Namespace + "/" + o.GetMeta().Name }

func keep[O api.Any](in map[string]O, o O) func() {
	return func() { in[key(o)] = o }
}

// watchKind records the changes of one kind.
func watchKind[O api.Any](
	ctx context.Context,
	l *auditor,
	c *client.Client,
	k *api.Kind[O],
	put func(O) entry,
	in map[string]O,
) {
	l.mu.Lock()
	l.seen[k.Plural] = 0
	l.mu.Unlock()

	for ev, err := range client.Of(c, k).Watch(ctx, "", nil, 0) {
		if err != nil {
			if ctx.Err() == nil {
				l.fail("watch %s: %s", k.Plural, err)
			}

			return
		}

		l.mu.Lock()
		switch ev.Type {
		case api.EventPut:
			e := put(ev.Object)
			e.revision = ev.Revision
			l.entries = append(l.entries, e)
		case api.EventDelete:
			l.entries = append(l.entries, entry{revision: ev.Revision, apply: func() { delete(in, key(ev.Object)) }})
		case api.EventBookmark:
			l.seen[k.Plural] = ev.Revision
		}

		l.mu.Unlock()
	}
}

// pod returns the change of a pod, which is compared with its previous state.
func (l *auditor) pod(p *api.Pod) entry {
	l.known[p.Meta.UID] = p
	e := entry{made: p}
	e.apply = func() {
		was := l.pods[key(p)]
		switch {
		case was == nil || was.Meta.UID != p.Meta.UID:
			return
		case !was.Status.Phase.MayBecome(p.Status.Phase):
			l.fail("%s went from %s to %s", p.Meta.Name, was.Status.Phase, p.Status.Phase)
		case was.Spec.Node != "" && was.Spec.Node != p.Spec.Node:
			l.fail("%s went from node %s to %q", p.Meta.Name, was.Spec.Node, p.Spec.Node)
		}
	}

	return e
}

// settle applies all revisions that are known completely, and checks each.
func (l *auditor) settle() {
	l.mu.Lock()
	defer l.mu.Unlock()
	known := slices.Min(slices.Collect(maps.Values(l.seen)))
	slices.SortStableFunc(l.entries, func(a, b entry) int { return cmp.Compare(a.revision, b.revision) })

	for len(l.entries) > 0 && l.entries[0].revision <= known {
		revision := l.entries[0].revision
		var made []*api.Pod
		for len(l.entries) > 0 && l.entries[0].revision == revision {
			e := l.entries[0]
			l.entries = l.entries[1:]
			e.apply()

			if p := e.made; p != nil {
				if was := l.pods[key(p)]; was == nil || was.Meta.UID != p.Meta.UID {
					made = append(made, p)
				}

				l.pods[key(p)] = p
			}
		}

		l.check(made)
	}
}

func (l *auditor) check(made []*api.Pod) {
	for _, p := range made {
		switch {
		case p.Spec.App != "":
			l.checkApp(p)
		case p.Spec.Job != "":
			l.checkJob(p)
		}
	}

	l.checkNodes()
	l.checkQuotas()
}

// blind is how long a controller may use outdated nodes while its pods are current, because the faults
// interrupt watches independently.
const blind = 2 * time.Second

// mates returns the matching pods that have not ended, and those of them on nodes that a controller
// may have seen alive at a time.
func (l *auditor) mates(at time.Time, is func(*api.Pod) bool) (all, alive []*api.Pod) {
	for _, p := range l.pods {
		if workload.HasEnded(p) || !is(p) {
			continue
		}

		all = append(all, p)
		n := l.nodes["/"+p.Spec.Node]
		if p.Spec.Node == "" || n != nil && !n.Status.Health.Gone() && at.Sub(n.Status.Health.Since) > blind {
			alive = append(alive, p)
		}
	}

	return all, alive
}

// nodeOf returns the node that a pod runs on or is meant for.
func nodeOf(p *api.Pod) string { return cmp.Or(p.Spec.Node, p.Spec.Target) }

func (l *auditor) checkApp(p *api.Pod) {
	app := l.apps[p.Meta.Namespace+"/"+p.Spec.App]
	if app == nil {
		l.fail("%s was created for an app that does not exist", p.Meta.Name)
		return
	}

	all, alive := l.mates(p.Meta.CreatedAt, func(o *api.Pod) bool {
		return o.Meta.Namespace == p.Meta.Namespace && o.Spec.App == p.Spec.App
	})
	s := app.Effective
	most := api.Desired(app) + max(api.Deref(s.Update.Surge), api.Deref(s.Update.Canary))
	switch {
	case api.Deref(s.PerNode):
		for _, o := range all {
			if o != p && nodeOf(o) == nodeOf(p) {
				l.fail("%s was created while %s runs on %s", p.Meta.Name, o.Meta.Name, nodeOf(p))
			}
		}

		return
	case s.Stateful != nil:
		for _, o := range all {
			if o != p && o.Spec.Ordinal != nil && p.Spec.Ordinal != nil && *o.Spec.Ordinal == *p.Spec.Ordinal {
				l.fail("%s was created while %s has its ordinal", p.Meta.Name, o.Meta.Name)
			}
		}

		most = api.Desired(app)
	}

	if len(alive) > most {
		l.fail("%s was created as pod number %d of app %s on nodes that are not dead, the limit is %d: %s",
			p.Meta.Name, len(alive), p.Spec.App, most, workload.Names(alive))
	}
}

func (l *auditor) checkJob(p *api.Pod) {
	job := l.jobs[p.Meta.Namespace+"/"+p.Spec.Job]
	if job == nil {
		l.fail("%s was created for a job that does not exist", p.Meta.Name)
		return
	}

	_, alive := l.mates(p.Meta.CreatedAt, func(o *api.Pod) bool {
		return o.Meta.Namespace == p.Meta.Namespace && o.Spec.Run == p.Spec.Run
	})
	if most := api.Deref(job.Effective.Parallelism); len(alive) > most {
		l.fail("%s was created as active pod number %d of run %s, the limit is %d",
			p.Meta.Name, len(alive), p.Spec.Run, most)
	}
}

func (l *auditor) checkNodes() {
	type use struct {
		cpu, memory int64
		pods        int
	}
	used := map[string]use{}
	for _, p := range l.pods {
		if p.Spec.Node == "" || p.Status.Phase.HasEnded() {
			continue
		}

		cpu, memory := p.Spec.Requests()
		u := used[p.Spec.Node]
		used[p.Spec.Node] = use{u.cpu + cpu, u.memory + memory, u.pods + 1}
	}

	for name, u := range used {
		n := l.nodes["/"+name]
		if n == nil {
			continue // the node was deleted, and its pods will be marked as lost
		}

		if has := n.Status.Allocatable; u.cpu > has.CPU.Milli() || u.memory > has.Memory.Bytes() || u.pods > has.Pods {
			l.fail("pods request %dm cpu, %d bytes and %d places on %s, its capacity is %+v",
				u.cpu, u.memory, u.pods, name, has)
		}
	}
}

// checkQuotas checks that charges do not grow beyond a quota. They may exceed it after it was lowered.
func (l *auditor) checkQuotas() {
	for name, ns := range l.spaces {
		q := ns.Effective.Quota
		if q == nil {
			continue
		}

		sum := l.taken(ns.Meta.Name)

		was := l.took[name]
		l.took[name] = sum
		exceeds := func(limit, now, before int64) bool { return now > limit && now > before }
		if q.CPU != "" && exceeds(q.CPU.Milli(), sum.CPU, was.CPU) ||
			q.Memory != "" && exceeds(q.Memory.Bytes(), sum.Memory, was.Memory) ||
			q.Replicas != nil && exceeds(int64(*q.Replicas), sum.Replicas, was.Replicas) ||
			q.Volumes != nil && exceeds(int64(*q.Volumes), sum.Volumes, was.Volumes) ||
			q.Storage != "" && exceeds(q.Storage.Bytes(), sum.Storage, was.Storage) {
			l.fail("namespace %s uses %+v, its quota is %+v", ns.Meta.Name, sum.Used(), *q)
		}
	}
}

// taken returns the charges of a namespace: what workloads declare, or what their pods request if that
// is more.
func (l *auditor) taken(namespace string) (sum api.Charge) {
	add := func(declared api.Charge, elastic bool, is func(*api.Pod) bool) {
		var live api.Charge
		for _, p := range l.pods {
			if elastic && p.Meta.Namespace == namespace && is(p) && !p.Status.Phase.HasEnded() {
				live = live.Plus(p.Spec.Charge())
			}
		}

		sum = sum.Plus(declared.Max(live))
	}
	for _, a := range l.apps {
		if a.Meta.Namespace == namespace {
			add(a.Effective.Charge(), a.Effective.Elastic(), func(p *api.Pod) bool { return p.Spec.App == a.Meta.Name })
		}
	}

	for _, j := range l.jobs {
		if j.Meta.Namespace == namespace {
			add(j.Effective.Charge(), j.Effective.Elastic(), func(p *api.Pod) bool { return p.Spec.Job == j.Meta.Name })
		}
	}

	for _, v := range l.volumes {
		if v.Meta.Namespace == namespace {
			sum = sum.Plus(v.Effective.Charge())
		}
	}

	return sum
}

// startAudit checks the cluster, and the containers on the machines if there are any, until the
// returned function is called.
func (tc *testCluster) startAudit(machines []*simulatedNode) (stop func()) {
	var mu sync.Mutex
	told := map[string]bool{}
	l := newAuditor(func(format string, args ...any) { // reports each failure once
		mu.Lock()
		defer mu.Unlock()

		if m := fmt.Sprintf(format, args...); !told[m] {
			told[m] = true
			tc.t.Error(m)
		}
	})
	ctx, cancel := context.WithCancel(tc.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { l.follow(ctx, tc.client) })
	wg.Go(func() {
		for ctx.Err() == nil {
			sleep(ctx, time.Second)
			l.settle()
		}
	})

	for _, h := range machines {
		wg.Go(func() {
			for ctx.Err() == nil {
				l.look(machines)

				changes, err := h.Runtime.Events(ctx)
				for err == nil {
					if _, ok := <-changes; !ok {
						break
					}

					l.look(machines)
				}

				sleep(ctx, 250*time.Millisecond)
			}
		})
	}

	synctest.Wait() // the watches start with the current objects, not with their history

	return func() {
		time.Sleep(10 * time.Second) // enough for two bookmarks of each watch
		cancel()
		wg.Wait()
		l.settle()
	}
}

// look checks that at most one pod of each ordinal runs on all machines together.
func (l *auditor) look(machines []*simulatedNode) {
	l.mu.Lock()
	defer l.mu.Unlock()

	holders := map[string]holder{}
	for _, h := range machines {
		runs, err := h.Runtime.List(context.Background())
		if err != nil {
			continue
		}

		for _, r := range runs {
			p := l.known[r.Labels[plan.LabelUID]]
			if r.State != runtime.Running || p == nil || p.Spec.Ordinal == nil {
				continue
			}

			ordinal := fmt.Sprintf("%d of %s", *p.Spec.Ordinal, p.Spec.App)
			me := holder{h, r, p.Meta.Name}
			if other, ok := holders[ordinal]; ok && other.pod != me.pod && other.overlaps(me) {
				l.fail("two pods of ordinal %s run: %s, and %s", ordinal, other, me)
			}

			holders[ordinal] = me
		}
	}
}

// holder is a running container of an ordinal.
type holder struct {
	on  *simulatedNode
	is  runtime.Status
	pod string
}

func (h holder) String() string {
	return fmt.Sprintf("%s on %s since %s", h.pod, h.on.name, h.is.StartedAt.Format("04:05.000"))
}

// overlaps reports whether the container still runs, or ended after the other one had started. The
// machines are checked one after the other.
func (h holder) overlaps(other holder) bool {
	runs, err := h.on.Runtime.List(context.Background())
	if err != nil {
		return false
	}

	for _, r := range runs {
		if r.ID == h.is.ID && r.StartedAt.Equal(h.is.StartedAt) {
			return r.State == runtime.Running || r.Exit.At.After(other.is.StartedAt)
		}
	}

	return false
}
