package explain

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	recentExit = 5 * time.Minute // how long an object is degraded after an exit
	minFailed  = 5               // requests; fewer are often chance
)

// MarkDegraded changes the state of a healthy object that has lately hit a limit, crashed or failed more than 5% of its
// requests. The explanation must be complete. A failed connection is no reason, because the host may be optional.
func MarkDegraded(x *api.Explanation) {
	// The apply of a route waits until that is healthy, whatever its pods do. It does not ask for the requests.
	if x.State != api.StateHealthy || x.Object.Kind == api.Routes.Name && x.Requests == nil {
		return
	}

	conjunction := "; but "

	isFault := func(c api.ObjectCause) bool { return c.Reason == api.ReasonLimitReached || isRecentExit(c) }
	if i := slices.IndexFunc(x.Causes, isFault); i >= 0 {
		// addWarning has put a limit into the summary if that is the first cause.
		if i > 0 || x.Causes[0].Reason != api.ReasonLimitReached {
			x.Summary += conjunction + x.Causes[i].Message
		}

		x.State = api.StateDegraded
		conjunction = "; "
	}

	if r := x.Requests; r != nil && r.Failed >= minFailed && 20*r.Failed > r.Requests {
		x.State = api.StateDegraded
		x.Summary += fmt.Sprintf("%s%d of %d requests in the last 3 minutes failed", conjunction, r.Failed, r.Requests)
	}
}

func isRecentExit(c api.ObjectCause) bool {
	isExit := c.Reason == api.ReasonRestarted || c.Reason == api.ReasonOutOfMemory
	return isExit && api.Now().Sub(c.Since) < recentExit
}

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
