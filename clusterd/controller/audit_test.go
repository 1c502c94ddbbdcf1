package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// auditor checks every revision of the cluster, as the API stored it. These must never happen:
// - pods beyond the limit of their owner on nodes that are not dead: replicas and surge of an app, one
// per ordinal, one per node, parallelism of a run
// - more requests on a node than its capacity, where a pod and the one that it replaces may count as the larger one
// - a pod that shares its reservation with two others
// - more charges in a namespace than its quota
// - a pod whose phase goes back or whose node changes
// - pods of one run with different specs
// - two running pods of one ordinal, on any machine
type auditor struct {
	fail func(format string, args ...any)

	mu         sync.Mutex
	pods       map[string]*api.Pod
	apps       map[string]*api.App
	jobs       map[string]*api.Job
	nodes      map[string]*api.Node
	namespaces map[string]*api.Namespace
	volumes    map[string]*api.Volume
	charges    map[string]api.Charge // charges by namespace at the previous revision
	known      map[string]*api.Pod   // all pods that ever existed, by UID

	// onlyRolloutsStop is true if no drain, preemption or user stops pods. Then these must never happen, either:
	// - a stop that leaves an app fewer ready pods than min_available
	// - a stop of the last ready pod that the user has not chosen
	onlyRolloutsStop bool
}

func newAuditor(fail func(format string, args ...any)) *auditor {
	return &auditor{
		fail:       fail,
		pods:       map[string]*api.Pod{},
		apps:       map[string]*api.App{},
		jobs:       map[string]*api.Job{},
		nodes:      map[string]*api.Node{},
		namespaces: map[string]*api.Namespace{},
		volumes:    map[string]*api.Volume{},
		charges:    map[string]api.Charge{},
		known:      map[string]*api.Pod{},
	}
}

// follow checks each transaction until ctx ends.
func (audit *auditor) follow(ctx context.Context, feed reconcile.Feed) {
	for revision := int64(0); ; {
		set, err := feed.Next(ctx, revision)
		if err != nil {
			if ctx.Err() == nil {
				audit.fail("read changes: %s", err)
			}

			return
		}

		if set.IsComplete && revision > 0 {
			audit.fail("the audit has missed transactions")
		}

		audit.apply(set)
		revision = set.Revision
	}
}

func (audit *auditor) apply(set api.ChangeSet) {
	audit.mu.Lock()
	defer audit.mu.Unlock()

	var created, stopped []*api.Pod
	for i, w := range set.Writes {
		storeIn(audit.apps, api.Apps, w)
		storeIn(audit.jobs, api.Jobs, w)
		storeIn(audit.nodes, api.Nodes, w)
		storeIn(audit.namespaces, api.Namespaces, w)
		storeIn(audit.volumes, api.Volumes, w)
		storeIn(audit.pods, api.Pods, w)

		if pod, isPod := w.Object.(*api.Pod); isPod {
			if previous := audit.known[pod.Meta.UID]; previous != nil {
				audit.checkChange(previous, pod)

				if isServing(previous) && pod.Meta.IsDeleting() {
					stopped = append(stopped, pod)
				}
			} else {
				created = append(created, pod)
			}

			audit.known[pod.Meta.UID] = pod
		}

		endsTransaction := i+1 == len(set.Writes) || set.Writes[i+1].Revision != w.Revision
		if endsTransaction && !set.IsComplete {
			audit.check(created, stopped)
			created = nil
			stopped = nil
		}
	}
}

// storeIn applies a write to the objects of a kind, if it has that kind.
func storeIn[O api.Any](objects map[string]O, k *api.Kind[O], w api.ObjectWrite) {
	switch key := w.Ref.Namespace + "/" + w.Ref.Name; {
	case w.Ref.Kind != k.Name:
	case w.Object == nil:
		delete(objects, key)
	default:
		objects[key] = w.Object.(O)
	}
}

func (audit *auditor) checkChange(previous, p *api.Pod) {
	switch {
	case !previous.Status.Phase.MayBecome(p.Status.Phase):
		audit.fail("%s went from %s to %s", p.Meta.Name, previous.Status.Phase, p.Status.Phase)
	case previous.Spec.Node != "" && previous.Spec.Node != p.Spec.Node:
		audit.fail("%s went from node %s to %q", p.Meta.Name, previous.Spec.Node, p.Spec.Node)
	}
}

func (audit *auditor) check(created, stopped []*api.Pod) {
	for _, p := range created {
		switch {
		case p.Spec.App != "":
			audit.checkApp(p)
		case p.Spec.Job != "":
			audit.checkJob(p)
		}
	}

	if audit.onlyRolloutsStop {
		for _, p := range stopped {
			audit.checkStop(p)
		}
	}

	audit.checkNodes()
	audit.checkQuotas()
}

func isServing(p *api.Pod) bool { return p.Status.Ready && !p.Meta.IsDeleting() }

// checkStop checks that an app can spare a ready pod that was asked to stop.
func (audit *auditor) checkStop(p *api.Pod) {
	app := audit.apps[p.Meta.Namespace+"/"+p.Spec.App]
	update := api.Deref(app.Spec.Update)

	if update.Strategy == api.StrategyRecreate {
		return
	}

	ready, _ := audit.listSiblings(func(o *api.Pod) bool {
		return o.Meta.Namespace == p.Meta.Namespace && o.Spec.App == p.Spec.App && isServing(o)
	})

	// This reads the declared spec, so that it does not depend on the defaults being right.
	mayStopLast := update.Surge == "0" || update.MinAvailable != nil || app.Spec.WritesData()

	switch least := api.MinAvailable(app); {
	case len(ready) == 0 && !mayStopLast:
		audit.fail("%s was stopped as the last ready pod of its app", p.Meta.Name)
	case len(ready) < least:
		audit.fail("%s was stopped and left %d ready pods, min_available is %d", p.Meta.Name, len(ready), least)
	}
}

// listSiblings returns the matching pods that have not ended, and those of them on nodes that are alive.
func (audit *auditor) listSiblings(matches func(*api.Pod) bool) (all, alive []*api.Pod) {
	for _, p := range audit.pods {
		if workload.HasEnded(p) || !matches(p) {
			continue
		}

		all = append(all, p)

		n := audit.nodes["/"+p.Spec.Node]
		isAlive := n != nil && !n.Status.Health.Gone()
		if p.Spec.Node == "" || isAlive {
			alive = append(alive, p)
		}
	}

	return all, alive
}

// nodeOf returns the node that a pod runs on or is meant for.
func nodeOf(p *api.Pod) string { return cmp.Or(p.Spec.Node, p.Spec.Target) }

func (audit *auditor) checkApp(p *api.Pod) {
	app := audit.apps[p.Meta.Namespace+"/"+p.Spec.App]
	if app == nil {
		audit.fail("%s was created for an app that does not exist", p.Meta.Name)
		return
	}

	all, alive := audit.listSiblings(func(o *api.Pod) bool {
		return o.Meta.Namespace == p.Meta.Namespace && o.Spec.App == p.Spec.App
	})
	s := app.Effective
	surge := s.Update.Surge.Of(api.Desired(app))
	limit := api.Desired(app) + max(surge, api.Deref(s.Update.Canary))

	isDrained := func(o *api.Pod) bool { return api.Deref(audit.nodes["/"+o.Spec.Node]).Spec.Drain != nil }
	if slices.ContainsFunc(all, isDrained) { // an evicted pod is replaced before it stops, also beside a canary
		limit = api.Desired(app) + max(surge, 1) + api.Deref(s.Update.Canary)
	}

	switch {
	case api.Deref(s.PerNode):
		for _, o := range all {
			if o != p && nodeOf(o) == nodeOf(p) {
				audit.fail("%s was created while %s runs on %s", p.Meta.Name, o.Meta.Name, nodeOf(p))
			}
		}

		return
	case s.Stateful != nil:
		for _, o := range all {
			if o != p && o.Spec.Ordinal != nil && p.Spec.Ordinal != nil && *o.Spec.Ordinal == *p.Spec.Ordinal {
				audit.fail("%s was created while %s has its ordinal", p.Meta.Name, o.Meta.Name)
			}
		}

		limit = api.Desired(app)
	}

	if len(alive) > limit {
		audit.fail("%s was created as pod number %d of app %s on nodes that are not dead, the limit is %d: %s",
			p.Meta.Name, len(alive), p.Spec.App, limit, workload.Names(alive))
	}
}

func (audit *auditor) checkJob(p *api.Pod) {
	job := audit.jobs[p.Meta.Namespace+"/"+p.Spec.Job]
	if job == nil {
		audit.fail("%s was created for a job that does not exist", p.Meta.Name)
		return
	}

	_, alive := audit.listSiblings(func(o *api.Pod) bool {
		return o.Meta.Namespace == p.Meta.Namespace && o.Spec.Run == p.Spec.Run
	})
	if limit := api.Deref(job.Effective.Parallelism); len(alive) > limit {
		audit.fail("%s was created as active pod number %d of run %s, the limit is %d",
			p.Meta.Name, len(alive), p.Spec.Run, limit)
	}

	for _, o := range audit.pods {
		isSibling := o.Meta.Namespace == p.Meta.Namespace && o.Spec.Run == p.Spec.Run
		if isSibling && o.Spec.Image != p.Spec.Image {
			audit.fail(
				"%s has image %s, but %s of the same run has %s",
				p.Meta.Name,
				p.Spec.Image,
				o.Meta.Name,
				o.Spec.Image,
			)
		}
	}
}

func (audit *auditor) checkNodes() {
	type use struct {
		cpu, memory int64
		pods        int
	}
	used := map[string]use{}
	for _, p := range audit.pods {
		if p.Spec.Node == "" || p.Status.Phase.HasEnded() {
			continue
		}

		cpu, memory := p.Spec.Requests()
		u := used[p.Spec.Node]
		used[p.Spec.Node] = use{u.cpu + cpu, u.memory + memory, u.pods + 1}
	}

	for lender, borrower := range audit.findLoans() {
		lentCPU, lentMemory := lender.Spec.Requests()
		cpu, memory := borrower.Spec.Requests()
		u := used[lender.Spec.Node]
		used[lender.Spec.Node] = use{u.cpu - min(cpu, lentCPU), u.memory - min(memory, lentMemory), u.pods}
	}

	for name, u := range used {
		n := audit.nodes["/"+name]
		if n == nil {
			continue // the node was deleted, and its pods will be marked as lost
		}

		if has := n.Status.Allocatable; u.cpu > has.CPU.Milli() || u.memory > has.Memory.Bytes() || u.pods > has.Pods {
			audit.fail("pods request %dm cpu, %d bytes and %d places on %s, its capacity is %+v",
				u.cpu, u.memory, u.pods, name, has)
		}
	}
}

// findLoans returns the borrowers by their lenders, of the pods that have not ended. It checks that each replaces its
// lender, and that no pod has two loans.
func (audit *auditor) findLoans() map[*api.Pod]*api.Pod {
	borrowers := map[*api.Pod]*api.Pod{}
	hasLoan := map[*api.Pod]bool{}

	for _, p := range audit.pods {
		lender := audit.known[p.Spec.Lender]
		if lender == nil || audit.pods[lender.Meta.Namespace+"/"+lender.Meta.Name] != lender ||
			lender.Status.Phase.HasEnded() || p.Status.Phase.HasEnded() {
			continue
		}

		isSameApp := lender.Meta.Namespace == p.Meta.Namespace && lender.Spec.App == p.Spec.App
		if !isSameApp || lender.Spec.Node != p.Spec.Node || lender.Spec.Revision == p.Spec.Revision {
			audit.fail("%s borrows from %s, which it does not replace", p.Meta.Name, lender.Meta.Name)
		}

		if hasLoan[p] || hasLoan[lender] {
			audit.fail("%s and %s share their reservation with a third pod", p.Meta.Name, lender.Meta.Name)
		}

		hasLoan[p] = true
		hasLoan[lender] = true
		borrowers[lender] = p
	}

	return borrowers
}

// checkQuotas checks that charges do not grow beyond a quota. They may exceed it after it was lowered.
func (audit *auditor) checkQuotas() {
	for name, ns := range audit.namespaces {
		q := ns.Effective.Quota
		if q == nil {
			continue
		}

		sum := audit.sumCharges(ns.Meta.Name)

		previous := audit.charges[name]
		audit.charges[name] = sum

		isExceeded := func(limit api.QuotaLimit) bool {
			return sum[limit.Resource] > max(previous[limit.Resource], limit.Amount)
		}

		if slices.ContainsFunc(q.Limits(), isExceeded) {
			audit.fail("namespace %s uses %+v, its quota is %+v", ns.Meta.Name, sum.Used(), *q)
		}
	}
}

// sumCharges returns the charges of a namespace: what workloads declare, or what their pods request if that
// is more.
func (audit *auditor) sumCharges(namespace string) (sum api.Charge) {
	add := func(declared api.Charge, elastic bool, matches func(*api.Pod) bool) {
		var live api.Charge
		for _, p := range audit.pods {
			if elastic && p.Meta.Namespace == namespace && matches(p) && !p.Status.Phase.HasEnded() {
				live = live.Plus(p.Spec.Charge())
			}
		}

		sum = sum.Plus(declared.Max(live))
	}
	for _, a := range audit.apps {
		if a.Meta.Namespace == namespace {
			add(a.Effective.Charge(), a.Effective.Elastic(), func(p *api.Pod) bool { return p.Spec.App == a.Meta.Name })
		}
	}

	for _, j := range audit.jobs {
		if j.Meta.Namespace == namespace {
			add(j.Effective.Charge(), j.Effective.Elastic(), func(p *api.Pod) bool { return p.Spec.Job == j.Meta.Name })
		}
	}

	for _, v := range audit.volumes {
		if v.Meta.Namespace == namespace {
			sum = sum.Plus(v.Effective.Charge())
		}
	}

	return sum
}

// startAudit checks the cluster, and the containers on the machines if there are any, until the
// returned function is called.
func (tc *testCluster) startAudit(machines []*simulatedNode, options ...func(*auditor)) (stop func()) {
	var mu sync.Mutex
	isReported := map[string]bool{}
	audit := newAuditor(func(format string, args ...any) { // reports each failure once
		mu.Lock()
		defer mu.Unlock()

		if m := fmt.Sprintf(format, args...); !isReported[m] {
			isReported[m] = true
			tc.t.Error(m)
		}
	})

	for _, apply := range options {
		apply(audit)
	}

	ctx, cancel := context.WithCancel(tc.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { audit.follow(ctx, tc.server.Feed()) })

	for _, h := range machines {
		wg.Go(func() {
			for ctx.Err() == nil {
				audit.checkMachines(machines)

				changes, err := h.Runtime.Events(ctx)
				for err == nil {
					if _, ok := <-changes; !ok {
						break
					}

					audit.checkMachines(machines)
				}

				_ = wait.Sleep(ctx, 250*time.Millisecond)
			}
		})
	}

	synctest.Wait() // the feed starts with the current objects, not with their history

	return func() {
		synctest.Wait()
		cancel()
		wg.Wait()
	}
}

// checkMachines checks that at most one pod of each ordinal runs on all machines together.
func (audit *auditor) checkMachines(machines []*simulatedNode) {
	audit.mu.Lock()
	defer audit.mu.Unlock()

	holders := map[string]holder{}
	for _, h := range machines {
		runs, err := h.Runtime.List(context.Background())
		if err != nil {
			continue
		}

		audit.checkDevices(h, runs)

		for _, r := range runs {
			p := audit.known[r.Labels[plan.LabelUID]]
			if r.State != runtime.Running || p == nil || p.Spec.Ordinal == nil {
				continue
			}

			ordinal := fmt.Sprintf("%d of %s", *p.Spec.Ordinal, p.Spec.App)
			me := holder{h, r, p.Meta.Name}
			if other, ok := holders[ordinal]; ok && other.pod != me.pod && other.overlaps(me) {
				audit.fail("two pods of ordinal %s run: %s, and %s", ordinal, other, me)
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
