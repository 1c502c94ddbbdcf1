package api

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
)

// Jobs run pods of one template to completion.
var Jobs = &Kind[*Job]{
	Name:    "Job",
	Plural:  "jobs",
	Aliases: []string{"job"},
	Scope:   Namespaced,
	TwoStep: true,
	Parts:   []string{"intent", CannotHealPart},
	Doc:     "Runs pods to completion, once for each change or on a schedule, with retries and a history of runs.",
	Columns: []Column[*Job]{
		{Name: "SCHEDULE", Of: func(j *Job) string { return dash(scheduleColumn(j)) }},
		{Name: "LAST RUN", Of: func(j *Job) string { return dash(j.Status.LastRun().Name) }},
		{Name: "PHASE", Of: func(j *Job) string { return dash(string(j.Status.LastRun().Phase)) }},
		{
			Name: "SUCCEEDED",
			Of: func(j *Job) string {
				run := j.Status.LastRun()
				return fmt.Sprintf("%d/%d", run.Succeeded, cmp.Or(run.Completions, Deref(j.Effective.Completions)))
			},
		},
		{Name: "NEXT", Of: nextColumn},
		{Name: "IMAGE", Wide: true, Of: func(j *Job) string { return j.Spec.Image }},
		{Name: "DIGEST", Wide: true, Of: func(j *Job) string { return digestColumn(j.Effective.Image) }},
		{Name: "AGE", Of: func(j *Job) string { return Age(j.Meta.CreatedAt) }},
		{Name: "MESSAGE", Wide: true, Of: func(j *Job) string { return j.Status.Message }},
	},
}

// Job runs pods to completion.
type Job Declared[JobSpec, JobStatus]

// JobSpec declares a job. The fields of its main container are fields of the job itself, as
// for an app. A job without a schedule runs once, and again when its template or triggers
// change. A run ends with the spec that it began with.
type JobSpec struct {
	PodTemplate
	Completions *int              `json:"completions,omitempty" doc:"Number of pods that must succeed. Each has its index, from 0, in the environment variable CLUSTERD_INDEX." default:"1"`
	Parallelism *int              `json:"parallelism,omitempty" doc:"Maximum number of pods of a run at the same time." default:"1"`
	Retries     *int              `json:"retries,omitempty" doc:"How many failed pods a run replaces. One more failure fails the run. A pod that is lost with its node, or moved to another node, does not count as a failure. With 0, the program runs at most once: a pod that may have started is never replaced, even if its node is lost." default:"2"`
	Deadline    Duration          `json:"deadline,omitempty" doc:"Time after which an unfinished run is stopped and has failed, such as 1h. By default there is no limit."`
	Triggers    map[string]string `json:"triggers,omitempty" doc:"Any values, such as the hash of a file. A change runs the job again."`

	Schedule    string   `json:"schedule,omitempty" doc:"When to run, in cron syntax, such as \"15 2 * * *\" for 02:15 each night. The fields are minute, hour, day of month, month and day of week. Sunday is 0 or 7. You can also write @hourly, @daily, @midnight, @weekly, @monthly, @yearly or @annually. If neither day field is a plain *, the job runs on days that match either field, as in Kubernetes. Unlike in Linux cron, a step such as */2 does not count as a plain *. Changes of a scheduled job apply from its next run on."`
	TimeZone    string   `json:"time_zone,omitempty" doc:"Time zone of the schedule: an IANA name such as Europe/Berlin." default:"UTC"`
	Concurrency string   `json:"concurrency,omitempty" doc:"What happens if a run is due while the previous run is still in progress. allow: both run. forbid: the new run is skipped, but a run that a change of the job has caused waits instead. replace: the previous run is stopped first." enum:"allow,forbid,replace" default:"forbid"`
	CatchUp     Duration `json:"catch_up,omitempty" doc:"How late a scheduled run may still start after an outage, such as 1h. If several runs were missed, only the last run starts. By default, that run starts however late it is."`
	Keep        *int     `json:"keep,omitempty" doc:"Number of finished runs to keep, with their pods and logs." default:"5"`
	Suspend     *bool    `json:"suspend,omitempty" doc:"Pauses the job. Scheduled runs are skipped, and a run that a change has caused waits until you resume the job. Runs in progress continue. Default: false."`

	Access *Access `json:"access,omitempty" doc:"Firewall rules: who may connect to the pods (from), and where the pods may connect to (to). If you leave out a list, the namespace's list applies. By default, the pods accept connections from their own namespace and on published ports, and may connect anywhere. A change restarts no pod."`

	DeletionProtection *bool `json:"deletion_protection,omitempty" doc:"Prevents the deletion of the job. Default: false."`
}

// StartsRun reports whether a change of a job starts a run.
func StartsRun(job *Job) bool { return job.Spec.Schedule == "" && !Deref(job.Spec.Suspend) }

// FindAwaitedRun returns the run for whose end the run of a change, or Terraform's deletion of the job, waits, or nil.
// Many programs, such as migrations, cannot be stopped in the middle.
func FindAwaitedRun(job *Job) *Run {
	if job.Spec.Concurrency == ConcurrencyReplace {
		return nil
	}

	for i := range job.Status.Runs {
		if run := &job.Status.Runs[i]; run.IsUnderway {
			return run
		}
	}

	return nil
}

// DescribeWaitingChange returns for which run the run of the job's last change waits, and how to end that one. It is
// "" if none waits.
func DescribeWaitingChange(job *Job) string {
	run := FindAwaitedRun(job)
	if run == nil || !StartsRun(job) || job.Status.Revision == job.Effective.Revision() {
		return ""
	}

	return "the job has changed, and its new run waits for run " + run.Name + ". To end that one now: " +
		CancelCommand(job)
}

// CancelCommand returns the command that ends the runs of a job.
func CancelCommand(job *Job) string {
	return "clusterd job cancel " + job.Meta.Name + " -n " + job.Meta.Namespace
}

// IndexEnv is the environment variable with the index of a job's pod.
const IndexEnv = "CLUSTERD_INDEX"

// Maximum values of a job's fields.
const (
	MaxCompletions = 1000
	MaxRetries     = 100
	MaxKeep        = 100
)

// DefaultCatchUp is a year, so that the last missed run of any schedule starts. It cannot be empty for "no limit",
// because an older leader would read that as 0, and skip every run.
const DefaultCatchUp Duration = "8760h"

// Values of concurrency.
const (
	ConcurrencyAllow   = "allow"
	ConcurrencyForbid  = "forbid"
	ConcurrencyReplace = "replace"
)

// Validate returns all violations.
func (s JobSpec) Validate() error {
	// Each pod has a copy of the spec. The count is capped here, so that too many completions get the range error below
	// instead of one about the size.
	if err := checkCopies(s, "completions", min(Deref(s.Completions), MaxCompletions)); err != nil {
		return err
	}

	var errs Errors
	errs.Add("", s.Container.validate())
	errs.Add("", s.validateParts())
	errs.Add("", s.validatePrimary(false)) // false: a job is never stateful
	errs.Add("access", s.Access.validate(s.UsesHostNetwork()))

	// node stays valid, so that an app and its job can have the same mounts.
	s.EachMount(func(field, _ string, m Mount) {
		if m.Writers == WritersPod {
			errs.Addf(field+".writers", "pod is only for apps, because nothing keeps other jobs from the host "+
				"directory of a job: remove writers, or mount a volume, which has one writer at a time")
		}
	})

	if s.Driver != nil {
		errs.Addf("driver", "is only for apps, because volumes need their driver at any time")
	}

	errs.Add("", s.refuseVolumeSizes("is only for stateful apps: remove it and name an existing volume"))
	errs.Add("completions", checkRange(s.Completions, 1, MaxCompletions))
	errs.Add("parallelism", checkRange(s.Parallelism, 1, MaxCompletions))
	errs.Add("retries", checkRange(s.Retries, 0, MaxRetries))
	errs.Add("keep", checkRange(s.Keep, 1, MaxKeep))
	errs.Add("deadline", s.Deadline.Check(time.Second, 365*24*time.Hour))
	errs.Add("", s.validateSchedule())

	return errs.Err()
}

func (s JobSpec) validateSchedule() error {
	var errs Errors
	errs.Add("concurrency", checkOneOf(s.Concurrency, ConcurrencyAllow, ConcurrencyForbid, ConcurrencyReplace))
	errs.Add("catch_up", s.CatchUp.Check(time.Second, DefaultCatchUp.D()))

	if s.Schedule == "" {
		for field, set := range map[string]bool{
			"time_zone": s.TimeZone != "",
			"catch_up":  s.CatchUp != "",
		} {
			if set {
				errs.Addf(field, "requires schedule")
			}
		}

		errs.sortByPath()

		return errs.Err()
	}

	zone := s.TimeZone
	if _, err := cron.LoadZone(zone); err != nil {
		errs.Add("time_zone", err)
		zone = "" // check the schedule even if the time zone is wrong
	}

	_, err := cron.Parse(s.Schedule, zone)
	errs.Add("schedule", err)

	if len(s.Triggers) > 0 {
		errs.Addf("triggers", "cannot be combined with schedule: remove one of them")
	}

	return errs.Err()
}

// WithDefaults returns the spec with its defaults. deadline has none.
func (s JobSpec) WithDefaults() JobSpec {
	s.PodTemplate = s.withDefaults()
	s.Completions = or(s.Completions, 1)
	s.Parallelism = or(s.Parallelism, 1)
	s.Retries = or(s.Retries, 2)
	s.Keep = or(s.Keep, 5)

	if s.Schedule != "" {
		s.TimeZone = cmp.Or(s.TimeZone, "UTC")
		s.Concurrency = cmp.Or(s.Concurrency, ConcurrencyForbid)
		s.CatchUp = cmp.Or(s.CatchUp, DefaultCatchUp)
	}

	return s
}

// Revision returns a short hash of the template and the triggers. A job without a schedule
// runs again when it changes. Call it on an effective spec.
func (s JobSpec) Revision() string {
	return shortHash(struct {
		PodTemplate
		Triggers map[string]string `json:"triggers,omitempty"`
	}{s.PodTemplate, s.Triggers})
}

// Ticks returns the parsed schedule. A tick is a time at which a run is due. The spec must have a valid schedule.
func (s JobSpec) Ticks() cron.Schedule {
	ticks, err := cron.Parse(s.Schedule, s.TimeZone)
	if err != nil {
		panic(err) // Validate accepted it
	}

	return ticks
}

// Width returns the maximum number of pods of a run at the same time.
func (s JobSpec) Width() int { return min(*or(s.Parallelism, 1), *or(s.Completions, 1)) }

// RunPhase is the state of a run. All phases except running are final.
type RunPhase string

const (
	RunRunning   RunPhase = "running"
	RunSucceeded RunPhase = "succeeded"
	RunFailed    RunPhase = "failed"
	RunCancelled RunPhase = "cancelled" // by a user, a newer run, or a change of the job
	RunSkipped   RunPhase = "skipped"   // it did not start: see its reason
)

// HasEnded reports whether the run has ended.
func (p RunPhase) HasEnded() bool { return p != "" && p != RunRunning }

// JobStatus is written by the job controller, except Intent and CannotHeal.
type JobStatus struct {
	ObservedGeneration int64       `json:"observed_generation,omitempty" doc:"Generation of the spec that this status describes."`
	Reason             Reason      `json:"reason,omitempty" doc:"What the job does or waits for: run_in_progress, run_blocked, run_failed, suspend, paused, deleting, quota, store_full or refused. Empty if it waits for its schedule, or if its last run succeeded."`
	Message            string      `json:"message,omitempty" doc:"The reason for people."`
	Missing            *Cause      `json:"missing,omitempty" doc:"A config, secret or key that the job references and that does not exist. Pods use its last version, if there is one."`
	SecretWaits        SecretWaits `json:"secret_waits,omitempty" doc:"Secrets whose new versions the job does not get yet."`
	Refused            *Cause      `json:"refused,omitempty" doc:"Why the API rejects a pod of the job. The cluster retries every 10 seconds."`
	Next               time.Time   `json:"next,omitzero" doc:"Next scheduled run."`
	LastSuccess        time.Time   `json:"last_success,omitzero" doc:"When a run last succeeded, also if it is no longer kept."`
	Runs               []Run       `json:"runs,omitempty" doc:"Runs, newest first: all that are in progress, and as many finished ones as keep allows."`
	Specs              []RunSpec   `json:"specs,omitempty" doc:"Effective specs with which the runs in progress began, one for each generation."`

	History []Rollout `json:"history,omitempty" doc:"Only with a schedule: the current generation and up to 9 earlier ones, newest first, for clusterd rollout undo."`

	Revision       string    `json:"revision,omitempty" doc:"Revision of template and triggers for which a run was last started."`
	Schedule       string    `json:"schedule,omitempty" doc:"Schedule and time zone to which scheduled_until applies."`
	ScheduledUntil time.Time `json:"scheduled_until,omitzero" doc:"All scheduled times up to this one have been handled: each has a run or was skipped."`
	Started        []Period  `json:"started,omitempty" doc:"Periods whose scheduled times have started their runs, the earliest first. They do not run again if the clock is set back."`
	LastIntent     string    `json:"last_intent,omitempty" doc:"The last intent for which a run was started."`
	Intent         JobIntent `json:"intent,omitzero" doc:"Requests of users."`

	CannotHeal *HealingProblem `json:"cannot_heal,omitempty" doc:"Why its next pod would not start. Running pods are not affected."`
}

// Period is a span of time that includes both of its ends.
type Period struct {
	From  time.Time `json:"from" doc:"Start of the period."`
	Until time.Time `json:"until" doc:"End of the period."`
}

// RunSpec is the effective spec of one generation of a job.
type RunSpec struct {
	Generation int64   `json:"generation" doc:"Generation of the job."`
	Spec       JobSpec `json:"spec" doc:"Its spec with all defaults."`
}

// JobIntent is a user's request to run the job now, or to cancel runs.
type JobIntent struct {
	Run    string    `json:"run,omitempty" doc:"Any word. A value that differs from the last one starts a run, whose name ends with it."`
	At     time.Time `json:"at,omitzero" doc:"When the request was made."`
	Cancel []string  `json:"cancel,omitempty" doc:"Names of runs to cancel, if they are in progress."`
}

// NewJobIntent returns an intent that requests a run now.
func NewJobIntent() JobIntent {
	// The value ends the name of the run. The "m" keeps it apart from scheduled runs, whose suffix is a number.
	return JobIntent{Run: "m" + strings.ToLower(rand.Text()[:6]), At: Now()}
}

// Run is one run of a job, or a series of skipped runs.
type Run struct {
	Name         string    `json:"name" doc:"Name of the run."`
	ScheduledFor time.Time `json:"scheduled_for,omitzero" doc:"Scheduled time of the run."`
	Until        time.Time `json:"until,omitzero" doc:"For skipped runs: scheduled time of the last of them."`
	Ticks        int       `json:"ticks,omitempty" doc:"For skipped runs: number of them. Beyond 5,000 missed ones in a row, not all are counted."`
	Generation   int64     `json:"generation" doc:"Generation of the spec that the run uses."`
	Phase        RunPhase  `json:"phase" doc:"State of the run." enum:"running,succeeded,failed,skipped,cancelled"`
	Reason       Reason    `json:"reason,omitempty" doc:"Why the run was skipped, cancelled or has failed, for programs."`
	Message      string    `json:"message,omitempty" doc:"Why the run was skipped, cancelled or has failed, for people."`
	StartedAt    time.Time `json:"started_at,omitzero"`
	EndedAt      time.Time `json:"ended_at,omitzero"`
	Completions  int       `json:"completions,omitempty" doc:"Number of pods that must succeed."`
	Succeeded    int       `json:"succeeded" doc:"Number of pods that succeeded."`
	Failed       int       `json:"failed" doc:"Number of pods that failed. They count against retries."`
	Active       int       `json:"active" doc:"Number of pods that have not ended."`
	Pods         []string  `json:"pods,omitempty" doc:"The last pods of the run, at most 20, newest last."`
	FailedPods   []string  `json:"failed_pods,omitempty" doc:"Pods that failed."`
	RetryAt      time.Time `json:"retry_at,omitzero" doc:"No replacement for a failed pod is created before this time."`
	Cause        *Cause    `json:"cause,omitempty" doc:"Why the run failed, or why its first failed pod did."`

	IsUnderway bool `json:"is_underway,omitempty" doc:"It is in progress, and one of its pods may have begun to work."`

	Contents map[string]string `json:"contents,omitempty" doc:"While it is in progress: versions of the configs and secrets that its pods use. Only the release of a held secret changes them."`
}

// RunOf returns the run with the given name, or nil.
func (s *JobStatus) RunOf(name string) *Run {
	for i := range s.Runs {
		if s.Runs[i].Name == name {
			return &s.Runs[i]
		}
	}

	return nil
}

// LastRun returns the newest run that was not skipped. Its Name is empty if there is none.
func (s *JobStatus) LastRun() Run {
	for _, r := range s.Runs {
		if r.Phase != RunSkipped {
			return r
		}
	}

	return Run{}
}

func scheduleColumn(j *Job) string {
	s := j.Spec.Schedule
	if s != "" && Deref(j.Spec.Suspend) {
		s += " (suspended)"
	}

	return s
}

func nextColumn(j *Job) string {
	if j.Status.Next.IsZero() {
		return "-"
	}

	return j.Status.Next.Format("2006-01-02 15:04 MST")
}
