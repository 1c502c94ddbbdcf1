package explain

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	rebootGrace     = 15 * time.Minute    // how long a node may be off for clusterd node reboot
	backupGrace     = time.Hour           // how long a scheduled backup may be late
	expiryWarning   = 14 * 24 * time.Hour // before the end of a certificate that the cluster cannot renew
	storeFullTenths = 8                   // used part of a store; from 9 tenths on, it accepts no new objects
	minFreeBytes    = 1 << 30             // of the disk of a node, beyond its reserve
)

// ProblemKinds are the kinds that ListProblems reads.
var ProblemKinds = []api.AnyKind{
	api.Nodes, api.Servers, api.Notifications, api.Apps, api.Jobs, api.Routes, api.Volumes, api.Images, api.Pods,
	api.NodePools, api.Services,
}

// Cluster is a snapshot of all objects.
type Cluster struct {
	Objects   []api.Any        // of ProblemKinds, namespaces and tokens, in any order
	IsPassive bool             // the cluster was restored, and has not been activated yet
	Network   *api.NetworkSpec // the effective spec of the network; if nil, edges are not checked

	CAExpiresAt time.Time // of the cluster's certificate authority; zero if it is unknown
}

// Report is the result of ListProblems.
type Report struct {
	// Problems has those of the cluster and its machines first, because they can cause the others.
	Problems []api.Problem
	// Undecided has the objects that are not healthy, and have no problem of their own: their pods are starting, or
	// the problem of a node covers them. An earlier problem of such an object has not ended.
	Undecided map[api.Ref]bool
	// Covered has the problems of apps that wait for a node, and of routes without an edge. They are for readers who
	// do not get the problems of nodes.
	Covered []api.Problem
	// CoveredByApps has the problems of routes whose app has no ready pod. They are for readers who do not get the
	// problems of apps.
	CoveredByApps []api.Problem

	waiting map[Topic]waitingApps // by the object and reason of a node's problem
	noted   map[Topic]bool        // see IsNoted
	exited  map[api.Ref]time.Time // apps with a container that has lately restarted

	failedRequests map[api.Ref]time.Time // apps because of which a route is failing
}

// IsNoted reports whether a problem is only for notifications and the history: a rollback that has ended well. The
// status of the cluster has a note instead.
func (r Report) IsNoted(p api.Problem) bool { return r.noted[TopicOf(p)] }

// ListProblems returns what needs the attention of a person. Its time is linear in the number of objects.
//
// A fault is reported once, at its cause: the problem of a node covers the apps that wait for it, and either covers
// their routes. That takes this order:
//  1. Find the problems of nodes, and index pods and images.
//  2. Report the problems of each object, and note which apps have one or wait for a node.
//  3. Report the routes without ready pods, unless their app was noted.
//  4. Report the problems of nodes from step 1, and note which apps wait for them.
func ListProblems(cluster Cluster, now time.Time) Report {
	nodes := map[string]*api.Node{}
	nodeProblems := map[string]api.Problem{} // by node
	pods := map[api.Ref][]*api.Pod{}         // by app
	images := map[string][]*api.Image{}      // by node

	var servers []*api.Server

	for _, o := range cluster.Objects {
		switch o := o.(type) {
		case *api.Server:
			servers = append(servers, o)
		case *api.Node:
			nodes[o.Meta.Name] = o
			if p := findNodeProblem(o, now); p != nil {
				nodeProblems[o.Meta.Name] = *p
			}
		case *api.Image:
			for _, node := range o.Status.Nodes {
				images[node] = append(images[node], o)
			}
		case *api.Pod:
			if o.Spec.App != "" && isLive(o) {
				app := api.Apps.Ref(o.Meta.Namespace, o.Spec.App)
				pods[app] = append(pods[app], o)
			}
		}
	}

	report := Report{
		Undecided: map[api.Ref]bool{},
		waiting:   map[Topic]waitingApps{},
		noted:     map[Topic]bool{},
		exited:    map[api.Ref]time.Time{},

		failedRequests: map[api.Ref]time.Time{},
	}
	affected := map[string][]api.Ref{}  // apps by node
	isAppReported := map[api.Ref]bool{} // apps that have a problem, or wait for a node with one

	nodesWithDNS := indexNodesWithDNS(nodes)
	wrongClocks := findWrongClocks(servers, nodes)

	var routesWithoutPods []*api.Route

	for _, o := range cluster.Objects {
		meta := o.GetMeta()
		if meta.IsDeleting() {
			continue
		}

		switch o := o.(type) {
		case *api.Node:
			report.add(api.Nodes, meta, findDiskProblem(o, images[meta.Name]))
			report.add(api.Nodes, meta, findEdgeProblem(o), findLinkProblem(o), findVersionProblem(o))
			report.add(api.Nodes, meta, findRecordProblem(o), findDNSProblem(o, nodesWithDNS))
		case *api.Namespace:
			report.add(api.Namespaces, meta, findExpiryProblem(o))
		case *api.NodePool:
			report.add(api.NodePools, meta, findPoolProblem(o, now))
		case *api.Server:
			report.add(api.Servers, meta, listServerProblems(o, servers)...)
			report.add(api.Servers, meta, findSlowDiskProblem(o), findLearnerProblem(o, now), wrongClocks[meta.Name])
		case *api.Token:
			report.add(api.Tokens, meta, findTokenProblem(o, now))
		case *api.Notification:
			report.add(api.Notifications, meta, findNotificationProblem(o, cluster.IsPassive))
		case *api.Job:
			if o.Status.Reason == api.ReasonPaused { // it cannot run, so nothing could end a problem
				continue
			}

			report.add(api.Jobs, meta, cmp.Or(findJobProblem(o), describeCannotHeal(o.Status.CannotHeal, "run")))
			report.add(api.Jobs, meta, findHeldSecretProblem(o.Status.SecretWaits, now))
		case *api.Route:
			report.add(api.Routes, meta, findCertificateProblem(o, now))

			if failure := o.Status.Failure; failure.App != "" {
				report.failedRequests[api.Apps.Ref(meta.Namespace, failure.App)] = failure.Since
			}

			// Whether a route without ready pods is reported depends on its app, which this loop may not have seen yet.
			if o.Status.Failure.Reason == api.ReasonNoReadyPods && o.Status.Reason == api.ReasonPodsNotReady {
				routesWithoutPods = append(routesWithoutPods, o)
			} else {
				report.add(api.Routes, meta, findRouteProblem(o))
			}
		case *api.Volume:
			if node := nodes[o.Status.Node]; node != nil && node.Status.Health.Gone() {
				// The status of the volume is stale, and the problem of its node covers it.
				report.Undecided[api.Volumes.Ref(meta.Namespace, meta.Name)] = true
				continue
			}

			report.add(api.Volumes, meta, listVolumeProblems(o)...)
			report.add(api.Volumes, meta, findBackupProblem(o, cluster.IsPassive, now))
		case *api.Image:
			report.add(api.Images, meta, findImageProblem(o))
		case *api.App:
			ref := api.Apps.Ref(meta.Namespace, meta.Name)
			health := assessApp(o, pods[ref], nodeProblems, now)
			report.add(api.Apps, meta, health.problem, findHealingProblem(o, health.problem))
			report.add(api.Apps, meta, findMetricProblem(o, health.problem, now))

			if api.Deref(health.problem).Reason == api.ReasonRolledBack && !isBehindAfterRollback(&o.Status) {
				report.noted[TopicOf(*health.problem)] = true
			} else {
				isAppReported[ref] = health.problem != nil || len(health.waitsFor) > 0
			}

			if health.isUndecided {
				report.Undecided[ref] = true
			}

			if at := findRecentExit(pods[ref], now); !at.IsZero() {
				report.exited[ref] = at
			}

			if len(health.waitsFor) > 0 {
				report.Covered = append(report.Covered, describeCovered(o, nodeProblems[slices.Min(health.waitsFor)]))
			}

			for _, node := range health.waitsFor {
				affected[node] = append(affected[node], ref)
			}
		}
	}

	report.Covered = append(report.Covered, listCoveredJobs(cluster.Objects, nodeProblems)...)

	var coveredByApps Report

	for _, route := range routesWithoutPods {
		if isAppReported[api.Apps.Ref(route.Meta.Namespace, route.Status.Failure.App)] {
			coveredByApps.add(api.Routes, &route.Meta, findRouteProblem(route))
		} else {
			report.add(api.Routes, &route.Meta, findRouteProblem(route))
		}
	}

	report.CoveredByApps = coveredByApps.Problems

	report.addFacts(cluster.Objects, pods)

	for name, p := range nodeProblems {
		if p.Cause == api.ReasonClockSkew && len(wrongClocks) > 0 { // the problem of the server covers it
			report.Undecided[api.Nodes.Ref("", name)] = true
			continue
		}

		report.waiting[Topic{api.Nodes.Ref("", name), p.Reason}] = waitingApps{apps: affected[name], at: len(p.Message)}
		report.add(api.Nodes, &nodes[name].Meta, &p)
	}

	if p := findNoEdgeProblem(cluster, nodes); p != nil {
		report.add(api.Networks, &api.Meta{Name: api.NetworkName}, p)
		report.Covered = append(report.Covered, listUnservedRoutes(cluster.Objects)...)
	}

	report.add(api.Networks, &api.Meta{Name: api.NetworkName}, findEncryptionProblem(nodes))
	report.add(api.Networks, &api.Meta{Name: api.NetworkName}, findCAProblem(cluster.CAExpiresAt, now))

	if cluster.IsPassive {
		report.Problems = append(report.Problems, api.Problem{
			Object:  api.Ref{Kind: "Cluster", Name: "restored"},
			Reason:  api.ReasonClusterPassive,
			Message: "is passive: it makes no backups, starts no scheduled jobs and sends no notifications",
			Detail:  api.PassiveFix,
		})
	}

	slices.SortFunc(report.Problems, func(a, b api.Problem) int {
		return cmp.Or(
			cmp.Compare(a.Object.Namespace, b.Object.Namespace),
			cmp.Compare(a.Object.Kind, b.Object.Kind),
			cmp.Compare(a.Object.Name, b.Object.Name),
			cmp.Compare(a.Reason, b.Reason),
		)
	})

	return report
}

// reasonRE matches well-formed reasons. Those of pods and nodes come from nodes, which are not trusted.
var reasonRE = regexp.MustCompile(`^[a-z_]{1,40}$`)

// add adds the problems of an object that are not nil, and appends their causes to their messages.
func (r *Report) add(kind api.AnyKind, meta *api.Meta, problems ...*api.Problem) {
	for _, p := range problems {
		if p == nil {
			continue
		}

		p.Object = api.Ref{Kind: kind.Info().Name, Namespace: meta.Namespace, Name: meta.Name}

		if reasonRE.MatchString(string(p.Cause)) {
			p.Message += " (" + p.Cause.Words() + ")"
		} else {
			p.Cause = ""
		}

		r.Problems = append(r.Problems, *p)
	}
}

// findNodeProblem returns why a node cannot serve, or nil. One that has left or was drained is off on purpose.
func findNodeProblem(n *api.Node, now time.Time) *api.Problem {
	health := n.Status.Health
	drain := n.Spec.Drain
	isDrained := drain != nil && api.Deref(n.Status.Drain).Phase == api.DrainDone
	isRebootLate := isDrained && drain.Reboot != "" && clock.Since(health.Since, now) > rebootGrace

	p := &api.Problem{Reason: api.ReasonNodeDown, Cause: health.Reason, Since: health.Since, Detail: health.Message}

	switch {
	case n.Status.Kept != "" && !health.IsLive():
		p.Message = "is down, and its pool does not remove it"
		p.Detail = n.Status.Kept + ": bring the machine back, or if it is gone for good, run clusterd delete node " +
			n.Meta.Name
	case api.IsDeparting(n) && (!health.IsLive() || clock.Since(health.Since, now) < rebootGrace):
		return nil
	case isRebootLate && health.Gone():
		p.Message = "has not come back from its reboot"
	case isDrained:
		return nil
	case health.Verdict == api.VerdictDead || health.Verdict == api.VerdictAgentDown:
		p.Message = "is down"
	case health.Verdict == api.VerdictNotReady || health.Verdict == api.VerdictPartitioned:
		p.Reason = api.ReasonNodeNotReady
		p.Message = "is not ready"
	default:
		return nil
	}

	return p
}

// findVersionProblem returns a problem if a node is too old for one of its objects, or nil.
func findVersionProblem(n *api.Node) *api.Problem {
	if n.Status.UnknownField == "" || n.Status.Health.Gone() {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonUnknownField,
		Message: "is too old for a setting that is in use",
		Detail:  n.Status.UnknownField,
	}
}

// findRecordProblem returns a problem if a node cannot decode one of its files or objects, or nil.
func findRecordProblem(n *api.Node) *api.Problem {
	if n.Status.Unreadable == "" || n.Status.Health.Gone() {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonUnreadableRecord,
		Message: "has a record that it cannot read",
		Detail:  n.Status.Unreadable,
	}
}

// findEdgeProblem returns why the edge, the node's ingress proxy, does not serve all visitors, or nil. The last report
// of a node that is gone is stale.
func findEdgeProblem(n *api.Node) *api.Problem {
	switch {
	case n.Status.Health.Gone():
	case n.Status.EdgeFailure != "":
		return &api.Problem{Reason: api.ReasonEdgeDown, Message: "serves no routes", Detail: n.Status.EdgeFailure}
	case n.Status.EdgeOverloaded:
		return &api.Problem{
			Reason:  api.ReasonEdgeOverloaded,
			Message: "refuses visitors: its edge has too many open connections or requests",
			Detail: "give the node more memory, or spread the visitors over more nodes. " +
				"If an app is slow to answer, scale it or set a timeout in its route",
		}
	}

	return nil
}

// findLinkProblem returns why requests between the pods of a ready node and those of some others are lost, or nil.
func findLinkProblem(n *api.Node) *api.Problem {
	health := n.Status.Health
	if health.Reason != api.ReasonLinksBroken {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonNodeDegraded,
		Message: "does not reach the pods of some nodes",
		Detail:  health.Message,
	}
}

// describeCovered returns the problem of an app that waits for a node with a problem.
func describeCovered(a *api.App, ofNode api.Problem) api.Problem {
	p := api.Problem{
		Object:  api.Apps.Ref(a.Meta.Namespace, a.Meta.Name),
		Reason:  api.ReasonAppDegraded,
		Cause:   ofNode.Reason,
		Message: "is degraded: it waits for a node that " + ofNode.Message,
	}
	if a.Status.Ready == 0 {
		p.Reason = api.ReasonAppUnavailable
		p.Message = "is unavailable: it waits for a node that " + ofNode.Message
	}

	return p
}

// findDiskProblem reports a nearly full disk. It skips a node that has not reported its free space, and one that is
// gone, whose report is stale.
func findDiskProblem(n *api.Node, images []*api.Image) *api.Problem {
	free := n.Status.Volumes.Free
	if free == "" || free.Bytes() >= minFreeBytes || n.Status.Health.Gone() {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonDiskNearlyFull,
		Message: fmt.Sprintf("has a nearly full disk: %s are free beyond its reserve", human.Size(free.Bytes())),
		Detail:  describeLargestImages(images),
	}
}

// describeLargestImages names the namespace whose loaded images take the most space, or returns "" without any.
func describeLargestImages(images []*api.Image) (text string) {
	byOwner := map[string][]*api.Image{}

	for _, image := range images {
		if owner := api.FindImageOwner(image); owner != "" {
			byOwner[owner] = append(byOwner[owner], image)
		}
	}

	most := int64(0)

	for _, owner := range slices.Sorted(maps.Keys(byOwner)) {
		if size := api.SumImageStorage(byOwner[owner]...); size > most {
			most = size
			text = fmt.Sprintf("loaded images of namespace %s take %s: see clusterd image list -n %[1]s, "+
				"and limit them with its quota.storage", owner, human.SizeUp(size))
		}
	}

	return text
}

// describeQuorum returns the end of the message of a server that is down: how many more may fail.
func describeQuorum(servers []*api.Server) string {
	members, up := 0, 0

	for _, s := range servers {
		switch role := s.Status.Role; {
		case s.Spec.Peer == "": // an external etcd has its own quorum
			return ""
		case role == api.ServerDead:
			members++
		case role == api.ServerLeader || role == api.ServerVoter:
			members++
			up++
		}
	}

	if spare := up - (members/2 + 1); spare > 0 {
		return fmt.Sprintf(". The quorum tolerates the failure of %d more", spare)
	}

	return ". The quorum tolerates no further failure"
}

func listServerProblems(s *api.Server, all []*api.Server) (problems []*api.Problem) {
	st := s.Status
	if st.Role == api.ServerDead {
		message := "is down" + describeQuorum(all)
		return []*api.Problem{{Reason: api.ReasonServerDown, Message: message, Detail: st.Message}}
	}

	if st.Partitioned {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonServerPartitioned,
			Message: "does not reach nodes that other servers reach",
			Detail: fmt.Sprintf("check that all nodes can reach its API at %s, and its gossip at %s by TCP and UDP",
				s.Spec.Address, s.Spec.Gossip),
		})
	}

	if st.Unreadable != "" {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonObjectUnreadable,
			Message: "cannot read a stored object, so nobody can change that object. Its pods keep running",
			Detail: st.Unreadable + ". If another server has a later version than " + st.Version + ", upgrade this one. " +
				"Otherwise restore a snapshot, or delete the object and apply it again, which discards the data of a volume. " +
				"Until then, this server saves no snapshots, and does not start again",
		})
	}

	if st.Throttled != "" {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonCallerThrottled,
			Message: "is rate limiting a caller with too many open requests",
			Detail:  st.Throttled + " has exhausted its limits: slow it down, or revoke its credential",
		})
	}

	if st.Snapshots.Error != "" {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonSnapshotFailed,
			Message: "has failed to save or upload its scheduled snapshot",
			Detail:  st.Snapshots.Error,
		})
	}

	if st.StoreUsed >= storeFullTenths {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonStoreNearlyFull,
			Message: fmt.Sprintf("uses %d%% of its store, which accepts no new objects from 90%%", st.StoreUsed*10),
		})
	}

	return problems
}

// findExpiryProblem reports an expired namespace that is not deleted. It keeps its data, and its apps keep running.
func findExpiryProblem(ns *api.Namespace) *api.Problem {
	if ns.Status.Reason != api.ReasonExpiryBlocked {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonExpiryBlocked,
		Since:   ns.Status.ExpiresAt,
		Message: "still exists after its expiry",
		Detail:  "it " + ns.Status.Message,
	}
}

// findNotificationProblem returns why a notification fails, or nil. A passive cluster sends none, so it could not clear
// a failure from before the restore.
func findNotificationProblem(n *api.Notification, isPassive bool) *api.Problem {
	failure := n.Status.Failure()
	if failure == nil || isPassive {
		return nil
	}

	p := &api.Problem{
		Reason:  api.ReasonNotificationFailing,
		Cause:   failure.Reason,
		Since:   failure.Since,
		Message: "cannot call its webhook",
		Detail:  failure.Message,
	}

	switch {
	case n.Status.URLFailure == nil:
		p.Message = "cannot call its heartbeat"
	case failure.Reason == api.ReasonMessageRefused:
		p.Message = "could send only a summary to its webhook"
	}

	return p
}

// findJobProblem returns why a job does not succeed, or nil. A failure lasts until a later run has succeeded.
func findJobProblem(j *api.Job) *api.Problem {
	st := j.Status

	// The schedule of such a job is paused on purpose, so no scheduled run could clear an earlier failure.
	if st.Reason == api.ReasonSkippedSuspend || st.Reason == api.ReasonClusterPassive {
		return nil
	}

	// Runs has the newest first, so going backward leaves the newest result in last, and the newest success in success.
	// Runs that were skipped or cancelled prove nothing.
	var last, success api.Run
	for _, run := range slices.Backward(st.Runs) {
		switch run.Phase {
		case api.RunSucceeded:
			last = run
			success = run
		case api.RunFailed:
			last = run
		}
	}

	if last.Phase == api.RunFailed {
		return &api.Problem{
			Reason:  api.ReasonJobFailed,
			Cause:   cmp.Or(api.Deref(last.Cause).Reason, last.Reason),
			Since:   last.EndedAt,
			Message: "has failed",
			Detail:  "run " + last.Name + ": " + last.Message + quoteLog(api.Deref(last.Cause).Log),
		}
	}

	stuck := &api.Problem{Reason: api.ReasonJobStuck, Message: "cannot finish its run", Detail: st.Message}

	// This explanation starts empty, and only receives the cause that addOverdueRun finds.
	x := explain(api.Jobs.Ref(j.Meta.Namespace, j.Meta.Name), nil, Dependencies{})
	missing := api.Deref(st.Missing)

	switch {
	case st.Refused != nil:
		stuck.Cause = st.Refused.Reason
	case st.Reason == api.ReasonRunBlocked:
		stuck.Cause = st.Reason
	// With ReasonPreviousVersion, the pods still run: they use an earlier version of the config or secret.
	case st.Missing != nil && missing.Reason != api.ReasonPreviousVersion:
		stuck.Cause = missing.Reason
		stuck.Detail = missing.Message
	case x.addOverdueRun(st.Runs, success):
		stuck.Cause = api.ReasonRunOverdue
		stuck.Since = x.Causes[0].Since
	default:
		return nil
	}

	return stuck
}

// quoteLog returns the end of the detail of a failed job. A job that checks something says in its last line what is
// wrong. With a stack trace, which has indented or numbered lines, the error may be in any line.
func quoteLog(log []string) string {
	isOfTrace := func(line string) bool { return strings.IndexAny(line, " \t#") == 0 }

	switch {
	case len(log) == 0:
		return ""
	case slices.ContainsFunc(log, isOfTrace):
		lines := strings.Join(FoldRepeatedLines(log), " | ")
		return ". Last log lines: " + strings.Join(strings.Fields(lines), " ")
	}

	return ". Last log line: " + log[len(log)-1]
}

func findCertificateProblem(r *api.Route, now time.Time) *api.Problem {
	issuance := api.Deref(r.Status.Issuance)
	served := r.Status.Certificate

	// An order that has not failed yet is normal, and a passive cluster has one problem for all that it holds back.
	isFirstOrder := issuance.Reason == api.ReasonIssuing && issuance.Failures == 0
	isFailing := issuance.Reason != "" && issuance.Reason != api.ReasonClusterPassive && !isFirstOrder

	switch {
	case isFailing:
		p := &api.Problem{
			Reason:  api.ReasonCertificateNotIssued,
			Cause:   issuance.Reason,
			Message: "gets no certificate",
			Detail:  issuance.Message,
		}
		if served.IsIssued() {
			p.Message = "gets no new certificate, and its last one " + describeValidity(served, now, time.DateOnly)
		}

		return p
	case needsRenewal(served, now):
		return &api.Problem{
			Reason:  api.ReasonCertificateExpiring,
			Message: "has a certificate from a secret that " + describeValidity(served, now, time.DateOnly),
		}
	}

	return nil
}

// findNoEdgeProblem reports routes while none of the nodes should serve them.
func findNoEdgeProblem(cluster Cluster, byName map[string]*api.Node) *api.Problem {
	nodes := slices.Collect(maps.Values(byName))
	isRoute := func(o api.Any) bool {
		_, ok := o.(*api.Route)
		return ok
	}

	if cluster.Network == nil || len(nodes) == 0 || !slices.ContainsFunc(cluster.Objects, isRoute) {
		return nil
	}

	slices.SortFunc(nodes, func(a, b *api.Node) int { return cmp.Compare(a.Meta.Name, b.Meta.Name) })

	advice := cluster.Network.ExplainNoEdge(nodes)
	if advice == "" {
		return nil
	}

	return &api.Problem{Reason: api.ReasonEdgeDown, Message: "has no edge, so no route is served", Detail: advice}
}

// findRouteProblem returns a fault of the route itself. Its certificate and its apps have their own problems.
func findRouteProblem(r *api.Route) *api.Problem {
	switch r.Status.Reason {
	case "", api.Deref(r.Status.Issuance).Reason,
		api.ReasonSleeping, api.ReasonPaused, api.ReasonNoReplicas, api.ReasonPodsNotReady, api.ReasonDeleting:
		// These states are intended, or belong to the certificate or the app. So only failed requests count.
		return findRequestsProblem(r)
	}

	return &api.Problem{
		Reason:  api.ReasonRouteFailing,
		Cause:   r.Status.Reason,
		Message: "cannot serve as declared",
		Detail:  r.Status.Message,
	}
}

func findRequestsProblem(r *api.Route) *api.Problem {
	failure := r.Status.Failure
	if failure.Since.IsZero() {
		return nil
	}

	detail := describeRouteFailure(failure)
	if failure.Generation > 0 {
		detail += ". To restore the previous version: " + undoCommand(r)
	}

	return &api.Problem{
		Reason:  api.ReasonRouteFailing,
		Cause:   api.ReasonRequestsFailed,
		Since:   failure.Since,
		Message: "keeps failing requests",
		Detail:  detail,
	}
}

func listVolumeProblems(v *api.Volume) (problems []*api.Problem) {
	st := v.Status
	faults := []api.Reason{api.ReasonVolumeDamaged, api.ReasonRestoreFailed, api.ReasonMoveMismatch}

	// A hold keeps pods from mounting a volume whose data is in doubt (decision 58).
	needsUser := st.IsHeld() && !st.Reason.IsTemporaryHold()

	if st.Phase == api.VolumeLost || needsUser || slices.Contains(faults, st.Reason) {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonVolumeUnavailable,
			Cause:   st.Reason,
			Message: "has a problem with its data",
			Detail:  st.Message,
		})
	}

	// The pods of a volume that fails to grow stay ready, so no other problem tells.
	if st.Reason == api.ReasonDriverError {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonDriverError,
			Message: "gets errors from its driver",
			Detail:  st.Message,
		})
	}

	if used := max(st.Data.SpacePercent, st.Data.InodesPercent); used >= api.VolumeFullPercent {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonVolumeFull,
			Message: fmt.Sprintf("is %d%% full", used),
		})
	}

	if alarm := api.DescribeBackupAlarm(v); alarm != "" {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonBackupAlarm,
			Message: "may have damaged data or backups",
			Detail:  "it " + alarm,
		})
	}

	// Once backups are turned off, no further test could clear the failure.
	if st.RestoreTest.Failed && v.Effective.Backup.IsEnabled() {
		problems = append(problems, &api.Problem{
			Reason:  api.ReasonRestoreTestFailed,
			Message: "has failed its restore test",
			Detail:  st.RestoreTest.Message,
		})
	}

	return problems
}

func findImageProblem(i *api.Image) *api.Problem {
	if !i.Status.IsLost() {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonImageLost,
		Message: "is in use, but no live node has it",
		Detail:  "start a node that had " + api.ShortImage(i.Spec.Reference()) + ", or run clusterd image load again",
	}
}

// findBackupProblem returns why a volume has no current backup, or nil. A passive cluster makes none.
func findBackupProblem(v *api.Volume, isPassive bool, now time.Time) *api.Problem {
	dueAt := api.BackupDueAt(v)
	run := v.Status.Backup.Run

	// A late backup that has just begun needs nobody. The limit keeps one that hangs from hiding the problem.
	isCatchingUp := run.IsRunning() && clock.Since(run.StartedAt, now) < backupGrace

	switch {
	case dueAt.IsZero() || isPassive:
		return nil
	case run.Reason == api.ReasonBackupFailed:
		return &api.Problem{
			Reason:  api.ReasonBackupFailed,
			Since:   run.EndedAt,
			Message: "has failed its last backup",
			Detail:  run.Message,
		}
	case now.Sub(dueAt) > backupGrace && !isCatchingUp:
		return &api.Problem{Reason: api.ReasonBackupOverdue, Since: dueAt, Message: "has missed a scheduled backup"}
	}

	return nil
}
