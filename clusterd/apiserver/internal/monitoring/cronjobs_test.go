package monitoring

import (
	"bufio"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A job that runs on workdays is not due over the weekend.
func TestCronJobMetrics(t *testing.T) {
	friday := time.Date(2027, 1, 1, 2, 0, 0, 0, time.UTC)

	backup := &api.Job{Meta: api.Meta{Namespace: "shop", Name: "backup", CreatedAt: friday.AddDate(0, -1, 0)}}
	backup.Effective = api.JobSpec{Schedule: "0 2 * * 1-5"}.WithDefaults()
	backup.Status.LastSuccess = friday.Add(time.Minute)
	backup.Status.Runs = []api.Run{
		{Phase: api.RunSkipped, ScheduledFor: friday.AddDate(0, 0, 4)},
		{Phase: api.RunRunning, ScheduledFor: friday.AddDate(0, 0, 3)},
	}

	once := &api.Job{Meta: api.Meta{Namespace: "shop", Name: "migrate"}}

	var text strings.Builder

	out := bufio.NewWriter(&text)
	writeMetrics(out, listScheduled([]*api.Job{backup, once}), identifyCronJob, cronJobMetrics)

	if err := out.Flush(); err != nil || strings.Contains(text.String(), "migrate") {
		t.Fatalf("got (%v)\n%s\nwant only the job with a schedule", err, &text)
	}

	for name, value := range map[string]int64{
		"kube_cronjob_status_active":                     1,
		"kube_cronjob_spec_suspend":                      0,
		"kube_cronjob_status_last_successful_time":       backup.Status.LastSuccess.Unix(),
		"kube_cronjob_status_last_schedule_time":         friday.AddDate(0, 0, 3).Unix(),
		"clusterd_cronjob_success_due_timestamp_seconds": friday.AddDate(0, 0, 4).Unix(),
	} {
		want := fmt.Sprintf("%s{namespace=\"shop\",cronjob=\"backup\"} %g\n", name, float64(value))
		if !strings.Contains(text.String(), want) {
			t.Errorf("got\n%s\nwant the line %s", &text, want)
		}
	}
}

func TestNoSuccessIsDueDuringAPause(t *testing.T) {
	evening := time.Date(2027, 1, 1, 20, 0, 0, 0, time.UTC)

	job := &api.Job{Effective: api.JobSpec{Schedule: "@hourly"}.WithDefaults()}
	job.Status.LastSuccess = evening
	job.Status.Runs = []api.Run{{Phase: api.RunSkipped, Reason: api.ReasonPaused, Until: evening.Add(8 * time.Hour)}}

	if got, want := computeSuccessDue(job), evening.Add(10*time.Hour); !got.Equal(want) {
		t.Errorf("got %s, want %s", got, want)
	}
}
