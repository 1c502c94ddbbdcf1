package monitoring

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
)

// listScheduled returns the jobs with a schedule, which are CronJobs in Kubernetes.
func listScheduled(jobs []*api.Job) []*api.Job {
	return slices.DeleteFunc(slices.Clone(jobs), func(j *api.Job) bool { return j.Effective.Schedule == "" })
}

func identifyCronJob(j *api.Job) []string {
	return []string{"namespace", j.Meta.Namespace, "cronjob", j.Meta.Name}
}

var cronJobMetrics = []metric[*api.Job]{
	{"kube_cronjob_info", "Information about the scheduled job.", func(j *api.Job, send sampler) {
		send(1,
			"schedule", j.Effective.Schedule,
			"concurrency_policy", concurrencyPolicies[j.Effective.Concurrency],
			"timezone", j.Effective.TimeZone,
		)
	}},
	{"kube_cronjob_labels", "Labels of the job.", func(j *api.Job, send sampler) {
		send(1, formatLabels("label_", j.Meta.Labels)...)
	}},
	{"kube_cronjob_created", "Creation of the job, as Unix time.", func(j *api.Job, send sampler) {
		sendTime(send, j.Meta.CreatedAt)
	}},
	{"kube_cronjob_spec_suspend", "1 if the job is suspended.", func(j *api.Job, send sampler) {
		send(number(api.Deref(j.Spec.Suspend)))
	}},
	{"kube_cronjob_status_active", "Runs in progress.", func(j *api.Job, send sampler) {
		send(float64(countRunning(j)))
	}},
	{"kube_cronjob_next_schedule_time", "Next scheduled run, as Unix time.", func(j *api.Job, send sampler) {
		sendTime(send, j.Status.Next)
	}},
	{
		"kube_cronjob_status_last_schedule_time",
		"Scheduled time of the last run that has started, as Unix time.",
		func(j *api.Job, send sampler) { sendTime(send, findLastSchedule(j)) },
	},
	{
		"kube_cronjob_status_last_successful_time",
		"End of the last run that has succeeded, as Unix time.",
		func(j *api.Job, send sampler) { sendTime(send, j.Status.LastSuccess) },
	},
	{
		"clusterd_cronjob_success_due_timestamp_seconds",
		"Second scheduled time after the last success, or after the creation. Another run should succeed before it.",
		func(j *api.Job, send sampler) { sendTime(send, computeSuccessDue(j)) },
	},
}

// concurrencyPolicies has the names that Kubernetes gives to the values of concurrency.
var concurrencyPolicies = map[string]string{
	api.ConcurrencyAllow:   "Allow",
	api.ConcurrencyForbid:  "Forbid",
	api.ConcurrencyReplace: "Replace",
}

func countRunning(j *api.Job) (n int) {
	for _, run := range j.Status.Runs {
		if run.Phase == api.RunRunning {
			n++
		}
	}

	return n
}

// findLastSchedule returns the scheduled time of the newest run that has one and was not skipped.
func findLastSchedule(j *api.Job) time.Time {
	// Runs are sorted newest first.
	for _, run := range j.Status.Runs {
		if run.Phase != api.RunSkipped && !run.ScheduledFor.IsZero() {
			return run.ScheduledFor
		}
	}

	return time.Time{}
}

// computeSuccessDue returns when a job has been without success for a whole period of its schedule. An alert
// cannot compute that from the other metrics, because periods vary, as over a weekend.
func computeSuccessDue(j *api.Job) time.Time {
	ticks, err := cron.Parse(j.Effective.Schedule, j.Effective.TimeZone)
	if err != nil {
		return time.Time{} // this server lacks the time zone
	}

	since := j.Status.LastSuccess
	if since.IsZero() {
		since = j.Meta.CreatedAt
	}

	// No success is due while the namespace is paused.
	for _, run := range j.Status.Runs {
		if run.Reason == api.ReasonPaused && run.Until.After(since) {
			since = run.Until
		}
	}

	return ticks.Next(ticks.Next(since))
}
