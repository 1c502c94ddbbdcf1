package api

import (
	"encoding/json"
	"fmt"
	"time"
)

// RolloutPhase is the phase of a rollout. All phases except in_progress are final.
type RolloutPhase string

const (
	RolloutInProgress RolloutPhase = "in_progress"
	RolloutComplete   RolloutPhase = "complete"
	RolloutRolledBack RolloutPhase = "rolled_back" // the last healthy spec was restored as a new generation
	RolloutPaused     RolloutPhase = "paused"      // failed with on_failure = pause
	RolloutFailed     RolloutPhase = "failed"      // failed without an earlier rollout to return to
	RolloutSuperseded RolloutPhase = "superseded"  // a newer generation replaced it
)

// Terminal reports whether the rollout has ended.
func (p RolloutPhase) Terminal() bool { return p != "" && p != RolloutInProgress }

// AppStatus is written by the app controller, except Intent, Wake and CannotHeal.
type AppStatus struct {
	ObservedGeneration int64       `json:"observed_generation,omitempty" doc:"Generation of the spec that this status describes."`
	Desired            int         `json:"desired" doc:"Number of pods that the app should have now: replicas, or the number that the autoscaler or the nodes require. A paused app keeps the number that it had."`
	Replicas           int         `json:"replicas" doc:"Number of pods that have not ended."`
	Ready              int         `json:"ready" doc:"Number of ready pods of any revision."`
	Updated            int         `json:"updated" doc:"Number of pods of the current revision that have not ended."`
	Failures           int         `json:"failures,omitempty" doc:"Number of recently failed and replaced pods. Each one increases the delay of the next replacement."`
	FailedAt           time.Time   `json:"failed_at,omitzero" doc:"When the last of them was replaced."`
	Epoch              int64       `json:"epoch,omitempty" doc:"Epoch of the newest pod of a stateful app. The next pod gets a larger one."`
	Primary            string      `json:"primary,omitempty" doc:"Only with health.primary: the member that is the primary, such as db-1. Empty if none is."`
	LacksPrimary       bool        `json:"lacks_primary,omitempty" doc:"All members have health.primary, and none is the primary."`
	Reason             Reason      `json:"reason,omitempty" doc:"Why the app is not in its declared state: deleting, rolling_out, rolled_back, canary_held, pods_not_ready, files_too_large, missing_config, missing_secret, quota, store_full or refused; after a failed rollout, the reason of its cause; while pods leave a node: node_drained, node_tainted, pods_unreachable or moved. sleeping: it is idle, which is as declared. paused: its namespace is paused. Empty if all pods are ready."`
	Message            string      `json:"message,omitempty" doc:"The reason for people: what the app does or waits for."`
	Missing            *Cause      `json:"missing,omitempty" doc:"A config, secret or key that the app references and that does not exist. Pods use its last version, if there is one."`
	SecretWaits        SecretWaits `json:"secret_waits,omitempty" doc:"Secrets whose new versions the app does not get yet."`
	Refused            *Cause      `json:"refused,omitempty" doc:"Why the API rejects a pod or volume of the app. The cluster retries every 10 seconds."`
	Rollout            Rollout     `json:"rollout,omitzero" doc:"The current or last rollout."`
	History            []Rollout   `json:"history,omitempty" doc:"Earlier rollouts, newest first, at most 10."`
	Intent             Intent      `json:"intent,omitzero" doc:"Requests of users."`

	KilledAtStop  string `json:"killed_at_stop,omitempty" doc:"A container that has not exited within stop.grace_period, and was killed, since the last rollout began. Empty if stopped_in_time is set."`
	StoppedInTime bool   `json:"stopped_in_time,omitempty" doc:"A pod that had been ready has stopped within stop.grace_period since the last rollout began."`

	Sleep    Sleep     `json:"sleep,omitzero" doc:"Only with scale.min = 0: whether the app sleeps."`
	Wake     time.Time `json:"wake,omitzero" doc:"Value of sleep.since when an edge last held a request for the app. That sleep then ends."`
	Unrouted bool      `json:"unrouted,omitempty" doc:"The app has scale.requests, or scale.min = 0 without a metric, but no route leads to it."`

	Pause AppPause `json:"pause,omitzero" doc:"Whether the app is paused with its namespace."`

	MetricValue   *MetricValue   `json:"metric_value,omitempty" doc:"Last known value of scale.metric. A change is written once a minute, and whenever the app scales."`
	MetricProblem *MetricProblem `json:"metric_problem,omitempty" doc:"Why scale.metric has no usable value. The number of pods does not follow it meanwhile."`

	Unreached []FailedConnection `json:"unreached,omitempty" doc:"What pods of healthy versions have failed to reach at some time, at most 16. A release that fails to reach the same is not watched longer."`

	CannotHeal *HealingProblem `json:"cannot_heal,omitempty" doc:"Why its next pod would not start. Running pods are not affected."`
}

// Intent has the requests of users about an app's rollouts that do not change its spec. They
// write it at the sub-path intent.
type Intent struct {
	Promote int64     `json:"promote,omitempty" doc:"Number of the rollout whose canary is promoted."`
	Abort   int64     `json:"abort,omitempty" doc:"Number of the rollout that is aborted."`
	Accept  int64     `json:"accept,omitempty" doc:"Number of a rollout that has failed its front pages or requests. Its version is released without these checks: at once if the rollout is paused, or else when it is declared again."`
	Restart time.Time `json:"restart,omitzero" doc:"When a restart of all pods was last requested. It is part of the revision, so a restart is rolled out, and rolled back, like a change."`
}

// Rollout is the replacement of an app's pods after a change.
type Rollout struct {
	Number       int64             `json:"number,omitempty" doc:"Number of the rollout, from 1. One generation can have several rollouts, after changes of configs and secrets, and after restarts."`
	Generation   int64             `json:"generation" doc:"Generation of the spec that is rolled out."`
	Revision     string            `json:"revision" doc:"Revision of the pods."`
	Phase        RolloutPhase      `json:"phase" doc:"Phase of the rollout: in_progress, complete, rolled_back, paused, failed or superseded."`
	Image        string            `json:"image,omitempty" doc:"Declared image of the main container."`
	Images       map[string]string `json:"images,omitempty" doc:"Digests of the images of its pods, by declared reference. Unknown digests are missing."`
	Defaults     Defaults          `json:"defaults,omitzero" doc:"CPU and memory that its pods got from the defaults of the namespace."`
	Contents     map[string]string `json:"contents,omitempty" doc:"Versions of the configs and secrets that its pods use."`
	Restarted    time.Time         `json:"restarted,omitzero" doc:"Requested restart that the rollout contains."`
	ContentsHash string            `json:"contents_hash,omitempty" doc:"Hash of the versions of configs and secrets and of the restart that were current when it started. A rollback keeps earlier versions until these change again."`
	Origin       *Origin           `json:"origin,omitempty" doc:"Run that declared the generation. Missing if the rollout has another cause."`
	Reason       string            `json:"reason,omitempty" doc:"Why the rollout started, if not because of a change of the spec: rollback of generation N, restart and so on."`
	RollbackOf   int64             `json:"rollback_of,omitempty" doc:"For an automatic rollback: the generation that failed."`
	StartedAt    time.Time         `json:"started_at,omitzero"`
	Healthy      int               `json:"healthy,omitempty" doc:"Highest number of pods of the revision that were healthy at the same time."`
	Wave         int               `json:"wave,omitempty" doc:"Number of the wave that the rollout has reached, from 1. Missing if it replaces no pods in waves."`
	Waves        int               `json:"waves,omitempty" doc:"Number of its waves."`
	Placed       int               `json:"placed,omitempty" doc:"For an app with scale: highest number of its replicas that had a node at the same time. The rollout drops replicas beyond them that find no room."`
	ProgressAt   time.Time         `json:"progress_at,omitzero" doc:"When healthy last increased. The deadline counts from here."`
	EndedAt      time.Time         `json:"ended_at,omitzero"`
	Failed       int               `json:"failed,omitempty" doc:"Number of its pods that failed permanently and were replaced. If it exceeds failure_budget, the rollout has failed."`
	CrashedAt    time.Time         `json:"crashed_at,omitzero" doc:"Only with initial_grace_period, which counts from here: when the first of its pods was in a crash loop."`
	HeldSince    time.Time         `json:"held_since,omitzero" doc:"Since when its canary is healthy and waits to be promoted or aborted."`
	Baseline     []FrontPage       `json:"baseline,omitempty" doc:"Until checks is set, if old pods stop first: how the last healthy revision has answered the front pages."`
	Checks       *RolloutChecks    `json:"checks,omitempty" doc:"Set once its front pages have passed. Missing if it is not judged by requests."`
	Promoted     bool              `json:"promoted,omitempty" doc:"Its canary was promoted."`
	Metric       string            `json:"metric,omitempty" doc:"Hash of the gauge in scale.metric, once that has had a value. The rollout does not succeed before."`
	Upgraded     []int             `json:"upgraded,omitempty" doc:"Ordinals in which a container has started with a change since the last complete rollout, or 0 for the pods of another app that writes to a volume or host directory. They may have converted their data, so the previous version starts there only with on_failure = rollback, or after an undo."`
	DownSince    time.Time         `json:"down_since,omitzero" doc:"Since when no member of a stateful app is ready, while some have yet to be replaced."`
	HostNodes    []string          `json:"host_nodes,omitempty" doc:"Nodes that have the writable host directories of the app: one for each ordinal, or one for all pods."`
	Cause        *Cause            `json:"cause,omitempty" doc:"Why the rollout failed."`
	Spec         json.RawMessage   `json:"spec,omitempty" doc:"The declared spec, to which the app can be rolled back."`

	Gate              GateState `json:"gate,omitempty" doc:"How far its revision is checked through routes: smoke_test, smoke_test_failed, analysis, inconclusive, failed, passed, accepted or skipped."`
	InconclusiveSince time.Time `json:"suspect_since,omitzero" doc:"Since when its pods fail more requests than the others, which may still be chance. The rollout waits meanwhile, for a bounded time."`

	Unreached []FailedConnection `json:"unreached,omitempty" doc:"What its pods fail to reach, unlike those of earlier versions. It is kept as it was when the rollout ended."`

	OutdatedSecrets []string `json:"outdated_secrets,omitempty" doc:"For a failed rollout and its rollback: names of the secrets whose earlier values the previous pods still use. Pods that replace them, or are added, get these values too."`
}

// IsRollback reports whether the rollout is an automatic rollback.
func (r *Rollout) IsRollback() bool { return r.RollbackOf > 0 }

// RollbackReason returns the text for Rollout.Reason of the rollback of a generation.
func RollbackReason(generation int64) string {
	return fmt.Sprint("rollback of generation ", generation)
}

// HasRolledBack reports whether the last change failed, and the previous version was restored.
// After such a change, the current rollout is the rollback. If that has failed too, nothing was restored.
func (s *AppStatus) HasRolledBack() bool {
	return len(s.History) > 0 && s.History[0].Phase == RolloutRolledBack && s.Rollout.Phase != RolloutFailed
}

// HasOutdatedContents reports whether the rollout is a rollback whose pods use other versions
// of configs and secrets, or another restart, than are declared. It is false if the declared
// ones were restored, too.
func (r *Rollout) HasOutdatedContents() bool {
	return r.IsRollback() && r.ContentsHash != HashContents(r.Contents, r.Restarted)
}

// HashContents returns a hash of the versions of configs and secrets and of the restart that a
// rollout should apply.
func HashContents(contents map[string]string, restart time.Time) string {
	if len(contents) == 0 && restart.IsZero() {
		return ""
	}

	return shortHash(struct {
		Contents map[string]string
		Restart  time.Time
	}{contents, restart})
}

// LastHealthy returns the newest completed rollout, or nil.
func (s *AppStatus) LastHealthy() *Rollout {
	for r := range s.Rollouts {
		if r.Phase == RolloutComplete {
			return r
		}
	}

	return nil
}

// RolloutOfNumber returns the rollout with a number, or nil if it has not started or has left the history.
func (s *AppStatus) RolloutOfNumber(number int64) *Rollout {
	for r := range s.Rollouts {
		if r.Number == number {
			return r
		}
	}

	return nil
}

// RolloutOfRestart returns the rollout of the restart that was requested at the given time, or
// nil if it has not started.
func (s *AppStatus) RolloutOfRestart(at time.Time) *Rollout {
	for r := range s.Rollouts {
		if r.Restarted.Equal(at) {
			return r
		}
	}

	return nil
}

// RolloutOf returns the newest rollout of a generation, or nil if it is unknown. It returns a rollback only if the
// generation has no other rollout: a rollback of configs, secrets or a restart keeps the generation, and would hide the
// rollout that failed.
func (s *AppStatus) RolloutOf(generation int64) *Rollout {
	var rollback *Rollout
	for r := range s.Rollouts {
		switch {
		case r.Generation != generation:
		case !r.IsRollback():
			return r
		case rollback == nil:
			rollback = r
		}
	}

	return rollback
}

// Rollouts yields the current rollout and the history, newest first.
func (s *AppStatus) Rollouts(yield func(*Rollout) bool) {
	if !yield(&s.Rollout) {
		return
	}

	for i := range s.History {
		if !yield(&s.History[i]) {
			return
		}
	}
}

// Reasons of rollouts on which decisions depend.
const (
	ReasonRestart  = "restart"  // it only replaces the pods
	ReasonAccepted = "accepted" // it continues a paused release that a user has accepted
	ReasonUndo     = "undo"     // a user has restored an earlier generation
)

// Cause is why something failed. It is shown by terraform apply, clusterd why and clusterd
// describe.
type Cause struct {
	Reason    Reason   `json:"reason" doc:"Type of the cause, such as aborted, crash_loop, out_of_memory, cannot_start, image_unavailable, unhealthy, requests_failed, unschedulable or deadline."`
	Message   string   `json:"message" doc:"Description for people. That of a problem begins with the verb, after the name of the object."`
	Pod       string   `json:"pod,omitempty"`
	Node      string   `json:"node,omitempty"`
	Container string   `json:"container,omitempty"`
	ExitCode  *int     `json:"exit_code,omitempty" doc:"Exit code of the container."`
	OOM       bool     `json:"oom,omitempty" doc:"The kernel killed the container, or one of its processes, for exceeding its memory."`
	Log       []string `json:"log,omitempty" doc:"Last log lines of the container. Only for users who may read the logs of pods."`

	Borrowed    bool `json:"borrowed,omitempty" doc:"Only with oom: the pod had borrowed the reservation of the pod that it replaces."`
	NodeOOM     bool `json:"node_oom,omitempty" doc:"Only with oom: the container has no memory limit, so its node ran out of memory."`
	CheckStatus int  `json:"check_status,omitempty" doc:"Status code with which the program answered the HTTP check that it failed."`

	StorageFull bool   `json:"storage_full,omitempty" doc:"A volume, scratch space or disk to which the container writes was full when it ended or failed a check."`
	DataNode    string `json:"data_node,omitempty" doc:"The only node on which the pod can run, because it has the data of a volume."`

	VolumeProblem Reason `json:"volume_problem,omitempty" doc:"Why the pod cannot use a volume: on any node, as in the status of pods, or because of its CSI driver."`

	Facts PodFacts `json:"facts,omitzero" doc:"What the node had measured about the pod."`
}

// ReadSpec returns the effective spec that one of the app's rollouts has rolled out. ok is false if the rollout is nil
// or has none.
func (a *App) ReadSpec(r *Rollout) (spec AppSpec, ok bool) {
	if r == nil || json.Unmarshal(r.Spec, &spec) != nil {
		return AppSpec{}, false
	}

	return a.Resolve(spec, &r.Defaults).Pinned(r.Images), true
}
