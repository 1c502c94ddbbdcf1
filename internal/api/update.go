package api

import (
	"cmp"
	"time"
)

// Update declares how changes of an app are rolled out.
type Update struct {
	Strategy      string   `json:"strategy,omitempty" doc:"rolling: new pods become ready before old ones stop. recreate: all old pods stop before new ones start." enum:"rolling,recreate" default:"rolling"`
	Canary        *int     `json:"canary,omitempty" doc:"Number of pods that test a change first, in addition to all old pods. The rollout continues when the canary is promoted."`
	AutoPromote   Duration `json:"auto_promote,omitempty" doc:"Time after which a healthy canary is promoted automatically. By default it waits for clusterd rollout promote."`
	MaxParallel   *int     `json:"max_parallel,omitempty" doc:"Number of pods that are replaced at the same time." default:"1"`
	Surge         *int     `json:"surge,omitempty" doc:"Number of pods that may exist in addition to replicas during a rollout, including stopping ones. Defaults to 1, and to 0 for stateful and per_node apps and for apps that write to a volume."`
	MinAvailable  *int     `json:"min_available,omitempty" doc:"Number of ready pods that rollouts and drains preserve. Defaults to replicas - max_parallel."`
	HealthyFor    Duration `json:"healthy_for,omitempty" doc:"Time that a new pod must be ready, without a restart of its containers, until it counts as healthy. Set it to more than the time in which a broken version crashes. In the first rollout of an app with a health check, the default is 1s." default:"5s"`
	Deadline      Duration `json:"deadline,omitempty" doc:"Time without progress after which a rollout has failed." default:"5m"`
	FailureBudget *int     `json:"failure_budget,omitempty" doc:"Number of new pods that may fail permanently and be replaced. With one more failure, the rollout has failed." default:"0"`
	OnFailure     string   `json:"on_failure,omitempty" doc:"Reaction to a failed rollout. rollback: the last healthy version is restored. pause: all pods stay as they are. A change that only adds pods can also fail: when some of them have fitted on no node for 20s, and no capacity is being freed." enum:"rollback,pause" default:"rollback"`
}

// FirstHealthyFor replaces the default of healthy_for in the first rollout of an app with a
// health check, for pods in which no container has exited. No clients depend on the app yet,
// and the check has shown that it works.
const FirstHealthyFor = time.Second

func (u Update) validate(s AppSpec) error {
	var errs Errors
	errs.Add("strategy", checkOneOf(u.Strategy, "rolling", "recreate"))

	replicas := *or(s.Replicas, 1)
	if s.Scale != nil {
		replicas = *or(s.Scale.Min, 1)
	}

	errs.Add("max_parallel", checkMin(u.MaxParallel, 1))
	errs.Add("surge", checkMin(u.Surge, 0))

	if n := u.Surge; n != nil && *n > 0 && (s.Stateful != nil || Deref(s.PerNode)) {
		errs.Addf("surge",
			"must be 0 for stateful and per_node apps, which cannot run a second pod beside the first: remove it")
	} else if volume := s.Writes(); n != nil && *n > 0 && volume != "" {
		errs.Addf("surge",
			"only one pod at a time can write to volume %s: remove surge, or mount the volume with read_only = true",
			volume)
	}

	errs.Add("min_available", checkMin(u.MinAvailable, 0))

	if m := u.MinAvailable; m != nil {
		surge := *or(u.Surge, s.defaultSurge())
		switch {
		case Deref(s.PerNode):
		case *m > replicas:
			errs.Addf("min_available", "must be at most replicas (%d), got %d", replicas, *m)
		case *m == replicas && replicas > 0 && surge == 0:
			errs.Addf("min_available",
				"must be less than replicas (%d) if surge is 0, or a rollout cannot replace any pod: lower it, or raise surge",
				replicas)
		}
	}

	errs.Add("canary", checkMin(u.Canary, 1))

	if u.Canary != nil {
		switch {
		case u.Strategy == "recreate":
			errs.Addf("canary", "cannot be combined with strategy = \"recreate\", which stops all old pods first")
		case s.Stateful != nil || Deref(s.PerNode):
			errs.Addf("canary",
				"cannot be used for stateful and per_node apps, which cannot run a second pod beside the first")
		}
	}

	if u.AutoPromote != "" && u.Canary == nil {
		errs.Addf("auto_promote", "requires canary: set the number of pods to test")
	}

	errs.Add("auto_promote", u.AutoPromote.Check(time.Second, 7*24*time.Hour))
	errs.Add("healthy_for", u.HealthyFor.Check(0, 24*time.Hour))
	errs.Add("deadline", u.Deadline.Check(time.Second, 24*time.Hour))
	errs.Add("failure_budget", checkMin(u.FailureBudget, 0))
	errs.Add("on_failure", checkOneOf(u.OnFailure, "rollback", "pause"))

	return errs.Err()
}

// Scale declares how the number of pods follows their load. The autoscaler writes the required
// number to status.desired, and never changes the spec.
type Scale struct {
	Min        *int     `json:"min,omitempty" doc:"Minimum number of pods." default:"1"`
	Max        int      `json:"max" doc:"Maximum number of pods, up to 10000. It counts towards the quota."`
	CPU        *int     `json:"cpu,omitempty" doc:"Target for the average CPU use of the pods, in percent of the reserved cpu. Set cpu, memory or both." `
	Memory     *int     `json:"memory,omitempty" doc:"Target for the average memory use of the pods, in percent of the reserved memory."`
	DownWindow Duration `json:"down_window,omitempty" doc:"Time for which fewer pods must have been enough before the number decreases." default:"5m"`
	UpWindow   Duration `json:"up_window,omitempty" doc:"Time for which more pods must have been needed before the number increases." default:"15s"`
}

func (s Scale) validate() error {
	var errs Errors
	low := *or(s.Min, 1)
	errs.Add("min", checkMin(s.Min, 1))
	errs.Add("max", checkRange(&s.Max, max(low, 1), MaxReplicas))

	if s.CPU == nil && s.Memory == nil {
		errs.Addf("cpu", "set cpu or memory, in percent of the reserved amount")
	}

	errs.Add("cpu", checkRange(s.CPU, 1, 1000))
	errs.Add("memory", checkRange(s.Memory, 1, 1000))
	errs.Add("down_window", s.DownWindow.Check(0, 24*time.Hour))
	errs.Add("up_window", s.UpWindow.Check(0, time.Hour))

	return errs.Err()
}

func (s Scale) withDefaults() Scale {
	s.Min = or(s.Min, 1)
	s.DownWindow = cmp.Or(s.DownWindow, "5m")
	s.UpWindow = cmp.Or(s.UpWindow, "15s")

	return s
}

// Stateful declares that the pods of an app have stable identities: db-0, db-1 and so on.
type Stateful struct {
	OnIsolation string `json:"on_isolation,omitempty" doc:"Reaction of a node that loses the control plane. stop: it stops the pod when its run lease has ended, and the pod can safely start on another node. keep: it keeps the pod running, and the pod is replaced only after somebody confirms that the node is off." enum:"stop,keep" default:"stop"`
	Order       string `json:"order,omitempty" doc:"ordered: pods start in ascending and change in descending order, each when the previous one is ready. parallel: all at the same time." enum:"ordered,parallel" default:"ordered"`
}

func (s Stateful) validate() error {
	var errs Errors
	errs.Add("on_isolation", checkOneOf(s.OnIsolation, "stop", "keep"))
	errs.Add("order", checkOneOf(s.Order, "ordered", "parallel"))

	return errs.Err()
}
