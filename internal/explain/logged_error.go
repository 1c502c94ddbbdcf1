package explain

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// readLoggedError returns a recent error from the log of the pod that is most likely to have one, or nil.
func (d *diagnosis) readLoggedError() *api.LoggedError {
	if d.cluster.inquiry.ReadError == nil {
		return nil
	}

	suspects := []string{api.Deref(d.cluster.inquiry.Requests).FailingPod}

	for _, c := range d.causes {
		if c.Reason != api.ReasonRestarted || c.Severity != api.SeverityNotice {
			suspects = append(suspects, c.Pod)
		}
	}

	for _, p := range d.pods {
		suspects = append(suspects, p.Meta.Name)
	}

	started := map[string]*api.Pod{}

	for _, p := range d.pods {
		if isLive(p) && !p.Status.StartedAt.IsZero() {
			started[p.Meta.Name] = p
		}
	}

	i := slices.IndexFunc(suspects, func(name string) bool { return started[name] != nil })
	hasLog := func(c api.Finding) bool { return c.Pod == suspects[i] && len(c.Log) > 0 }

	if i < 0 || slices.ContainsFunc(d.causes, hasLog) {
		return nil
	}

	pod := started[suspects[i]]

	logged := d.cluster.inquiry.ReadError(pod)
	if logged == nil {
		return nil
	}

	// A range of time shows the error however much the pod logs afterwards, and also after a restart.
	format := func(n int) string { return logged.At.Add(time.Duration(n) * time.Second).UTC().Format(time.RFC3339) }

	logged.Pod = pod.Meta.Name
	logged.Command = act("logs", pod.Ref(), "--since", format(-2), "--until", format(2)).String()

	return logged
}
