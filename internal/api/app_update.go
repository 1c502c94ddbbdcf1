package api

import (
	"cmp"
	"errors"
	"fmt"
	"time"
)

// Update declares how changes of an app are rolled out.
type Update struct {
	Strategy      string   `json:"strategy,omitempty" doc:"rolling: new pods become ready before old ones stop. recreate: all old pods stop before new ones start." enum:"rolling,recreate" default:"rolling"`
	Canary        *int     `json:"canary,omitempty" doc:"Number of pods that test a change first, in addition to all old pods. The rollout continues when the canary is promoted. All but one count towards the quota."`
	AutoPromote   Duration `json:"auto_promote,omitempty" doc:"Time after which a healthy canary is promoted automatically. By default it waits for clusterd rollout promote."`
	MaxParallel   Count    `json:"max_parallel,omitempty" doc:"Size of a wave: the pods that are replaced at the same time, as a number or as a percentage of replicas, which is rounded up. The first wave has one pod, unless healthy_for is 0s or the app is stateful. Defaults to 50%, and to 1 if surge is 0."`
	Surge         Count    `json:"surge,omitempty" doc:"Pods that may exist in addition to replicas during a rollout, including stopping ones, as a number or as a percentage of replicas, which is rounded up. Defaults to 100%, so that no wave waits for old pods to end, and to 0 for stateful and per_node apps and for apps that write to a host directory or to a volume, which must be shared to allow more. One of these pods needs no quota. A number reserves quota for the others; a percentage uses what is free."`
	MinAvailable  *int     `json:"min_available,omitempty" doc:"Number of ready pods that rollouts and drains preserve, for stateful apps also after the deadline of a drain. Defaults to replicas - 1, or to replicas - max_parallel if that is set. The default is at least 1, unless surge is 0, strategy is recreate, or a new pod needs the devices of the old one."`
	HealthyFor    Duration `json:"healthy_for,omitempty" doc:"Time that a new pod must be ready, without a restart of its containers, until it counts as healthy. Set it to more than the time in which a broken version crashes. If it is set, every wave waits for it. If not, only the first pod, canaries, pods that have restarted and pods of stateful apps do. In the first rollout of an app with a health check, the default is 1s. Unless it is 0s, the first pod of a release waits for up to 35s while it fails to reach a new destination." default:"5s"`
	Deadline      Duration `json:"deadline,omitempty" doc:"Time without progress after which a rollout has failed." default:"5m"`
	FailureBudget *int     `json:"failure_budget,omitempty" doc:"Number of new pods that may fail permanently and be replaced. With one more failure, the rollout has failed." default:"0"`
	OnFailure     string   `json:"on_failure,omitempty" doc:"Reaction to a failed rollout. rollback: the last healthy version is restored, except for access and the values of secrets. pause: all pods stay as they are. A change that only adds pods can also fail: when some of them have fitted on no node for 20s, and no capacity is being freed. Defaults to rollback. The default is pause once a new container has started on a writable volume or host directory, or in a stateful app, because it may have converted the data." enum:"rollback,pause"`

	CheckRequests      *bool    `json:"check_requests,omitempty" doc:"Fails a rollout that breaks the front page of a route, or whose pods answer requests with clearly more errors than the previous ones, and lets those answer meanwhile. false turns that off for all releases. To let one release through, use clusterd rollout promote." default:"true"`
	InitialGracePeriod Duration `json:"initial_grace_period,omitempty" doc:"Time for which containers may keep exiting until the app has been healthy once, such as 2m for a program that exits until its database answers. It counts from the first crash loop, and deadline still applies. By default, the third exit fails the rollout."`
}

// FirstHealthyFor replaces the default of healthy_for in the first rollout of an app with a
// health check, for pods in which no container has exited. No clients depend on the app yet,
// and the check has shown that it works.
const FirstHealthyFor = time.Second

// DefaultDeadline is the default of Update.Deadline.
const DefaultDeadline Duration = "5m"

// Values of Update.Strategy.
const (
	StrategyRolling  = "rolling"
	StrategyRecreate = "recreate"
)

// Values of Update.OnFailure.
const (
	OnFailureRollback = "rollback"
	OnFailurePause    = "pause"
)

func (u Update) validate(app AppSpec) error {
	var errs Errors
	errs.Add("strategy", checkOneOf(u.Strategy, StrategyRolling, StrategyRecreate))
	errs.Add("max_parallel", u.MaxParallel.check(1))
	errs.Add("surge", u.checkSurge(app))
	errs.Add("min_available", checkMin(u.MinAvailable, 0))
	errs.Add("min_available", u.checkMinAvailable(app))
	errs.Add("canary", checkMin(u.Canary, 1))
	errs.Add("canary", u.checkCanary(app))

	if u.AutoPromote != "" && u.Canary == nil {
		errs.Addf("auto_promote", "requires canary: set the number of pods to test")
	}

	errs.Add("auto_promote", u.AutoPromote.Check(time.Second, 7*24*time.Hour))
	errs.Add("healthy_for", u.HealthyFor.Check(0, 24*time.Hour))
	errs.Add("deadline", u.Deadline.Check(time.Second, 24*time.Hour))
	errs.Add("initial_grace_period", u.InitialGracePeriod.Check(0, 24*time.Hour))
	errs.Add("failure_budget", checkMin(u.FailureBudget, 0))
	errs.Add("on_failure", checkOneOf(u.OnFailure, OnFailureRollback, OnFailurePause))

	return errs.Err()
}

// checkSurge requires that the app can run the additional pods.
func (u Update) checkSurge(app AppSpec) error {
	if err := u.Surge.check(0); err != nil || u.Surge.IsNone() {
		return err
	}

	if app.hasFixedPods() {
		return errors.New(
			"must be 0 for stateful and per_node apps, which cannot run a second pod beside the first: remove it",
		)
	}

	return nil
}

// checkMinAvailable requires that a rollout can replace a pod, also with the fewest replicas that the app can have.
// A per_node app is not checked, because its spec does not tell how many pods it has.
func (u Update) checkMinAvailable(app AppSpec) error {
	if u.MinAvailable == nil || Deref(app.PerNode) {
		return nil
	}

	replicas := *or(app.Replicas, 1)
	if app.Scale != nil {
		replicas = app.Scale.MinAwake()
	}

	surge := cmp.Or(u.Surge, app.defaultSurge())

	switch minAvailable := *u.MinAvailable; {
	case minAvailable > replicas:
		return fmt.Errorf("must be at most replicas (%d), got %d", replicas, minAvailable)
	case minAvailable == replicas && replicas > 0 && surge.IsNone():
		return fmt.Errorf("must be less than replicas (%d) if surge is 0, or a rollout cannot replace any pod: "+
			"lower it, or raise surge", replicas)
	}

	return nil
}

// checkCanary requires that a canary can run beside the old pods.
func (u Update) checkCanary(app AppSpec) error {
	switch {
	case u.Canary == nil:
		return nil
	case u.Strategy == StrategyRecreate:
		return errors.New(`cannot be combined with strategy = "recreate", which stops all old pods first`)
	case app.hasFixedPods():
		return errors.New(
			"cannot be used for stateful and per_node apps, which cannot run a second pod beside the first",
		)
	}

	return nil
}

// CountParallel returns max_parallel for an app with total pods. It is 1 if max_parallel is not set.
func (u Update) CountParallel(total int) int { return max(u.MaxParallel.Of(total), 1) }

// ChecksRequests returns check_requests. Apps that an earlier version has stored lack its default.
func (u Update) ChecksRequests() bool { return *or(u.CheckRequests, true) }

// withDefaults returns u with its defaults, except min_available, which depends on the number of pods.
func (u Update) withDefaults(surge Count) Update {
	u.Surge = cmp.Or(u.Surge, surge)

	// Each wave waits for a start of the program. With the pod that proves the revision, this makes at most three, and
	// half of the old pods still serve while the second one starts.
	wave := Count("50%")
	if u.Surge.IsNone() {
		wave = "1" // the default of min_available lets only one pod stop before its replacement is ready
	}

	u.MaxParallel = cmp.Or(u.MaxParallel, wave)
	u.Strategy = cmp.Or(u.Strategy, StrategyRolling)
	u.HealthyFor = cmp.Or(u.HealthyFor, "5s")
	u.Deadline = cmp.Or(u.Deadline, DefaultDeadline)
	u.FailureBudget = or(u.FailureBudget, 0)
	u.OnFailure = cmp.Or(u.OnFailure, OnFailureRollback)
	u.CheckRequests = or(u.CheckRequests, true)

	return u
}
