package explain

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// addLoggedError adds a recent error from the log of the pod that is most likely to have one. pods are the candidates.
func (x *explanation) addLoggedError(pods []*api.Pod) {
	if x.deps.ReadError == nil {
		return
	}

	suspects := []string{x.deps.FailingPod}

	for _, c := range x.Causes {
		if c.Reason != api.ReasonRestarted || isRecentExit(c) {
			suspects = append(suspects, c.Pod)
		}
	}

	for _, p := range pods {
		suspects = append(suspects, p.Meta.Name)
	}

	started := map[string]*api.Pod{}

	for _, p := range pods {
		if isLive(p) && !p.Status.StartedAt.IsZero() {
			started[p.Meta.Name] = p
		}
	}

	i := slices.IndexFunc(suspects, func(name string) bool { return started[name] != nil })
	hasLog := func(c api.ObjectCause) bool { return c.Pod == suspects[i] && len(c.Log) > 0 }

	if i < 0 || slices.ContainsFunc(x.Causes, hasLog) {
		return
	}

	pod := started[suspects[i]]

	logged := x.deps.ReadError(pod)
	if logged == nil {
		return
	}

	// A range of time shows the error however much the pod logs afterwards, and also after a restart.
	format := func(d time.Duration) string { return logged.At.Add(d).UTC().Format(time.RFC3339) }

	logged.Pod = pod.Meta.Name
	logged.Command = inNamespace("clusterd logs pod/"+pod.Meta.Name, pod.Meta.Namespace) +
		" --since " + format(-2*time.Second) + " --until " + format(2*time.Second)
	x.LoggedError = logged
}
