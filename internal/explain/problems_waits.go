package explain

import (
	"cmp"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// This file has the problems of what is slow, or waits for too long.

const (
	learnerGrace = 10 * time.Minute // how long a new server may copy the store
	// poolNotice is how long a pool that has got no machine is a problem. Only a machine shows its repair, and it may
	// not be asked for another one.
	poolNotice = 24 * time.Hour
)

func findSlowDiskProblem(s *api.Server) *api.Problem {
	if !s.Status.SlowDisk || s.Status.Role == api.ServerDead {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonServerDiskSlow,
		Message: fmt.Sprintf("has a very slow disk: a write to its store takes more than %s", api.SlowSync/2),
		Detail:  "move its data directory to an SSD, or stop what else keeps that disk busy",
	}
}

// findLearnerProblem reports a server that has been added, and does not become a voter.
func findLearnerProblem(s *api.Server, now time.Time) *api.Problem {
	since := s.Status.StartedAt
	detail := "it runs, but has not caught up with the store: check that the other servers reach it at " + s.Spec.Peer +
		", and see journalctl -u clusterd on it"

	switch s.Status.Role {
	case api.ServerLearner:
	case api.ServerJoining:
		since = s.Meta.WrittenAt
		detail = "it was added, but has not begun to serve: see journalctl -u clusterd on it"
	default:
		return nil
	}

	if since.Before(s.Meta.CreatedAt) {
		since = s.Meta.CreatedAt
	}

	if clock.Since(since, now) < learnerGrace {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonServerNotVoting,
		Since:   since,
		Message: "has not finished joining, so it does not count for the quorum",
		Detail:  detail + ". To remove it, run clusterd delete server " + s.Meta.Name,
	}
}

func findPoolProblem(p *api.NodePool, now time.Time) *api.Problem {
	problem := &api.Problem{
		Reason:  api.ReasonPoolTooSmall,
		Message: "has asked for a machine, but none has joined, so waiting pods try other pools first",
		Detail: "check that its autoscaling group has capacity and follows the pool, " +
			"and see journalctl -u nodeagent on a new machine",
	}

	switch st := p.Status; {
	case st.IsPassedOver():
		problem.Since = cmp.Or(st.ShortSince, st.PassedOverAt)
	case clock.Since(st.FailedAt, now) < poolNotice:
		problem.Since = st.FailedAt
		problem.Message = "got no machine when pods last needed one, and none has joined since"
	default:
		return nil
	}

	return problem
}

// findHeldSecretProblem reports an app or job from which the new version of a secret is held back for long. That lasts
// until a job or a stateful app, such as its database, has it.
func findHeldSecretProblem(waits api.SecretWaits, now time.Time) *api.Problem {
	for _, held := range waits.List() {
		if clock.Since(held.Since, now) > secretGrace {
			return &api.Problem{Reason: api.ReasonSecretHeld, Since: held.Since, Message: held.Describe()}
		}
	}

	return nil
}

// listCoveredJobs returns a problem for each job whose run has a pod on a node that is down, or hangs. nodeProblems has
// the problems by node.
func listCoveredJobs(objects []api.Any, nodeProblems map[string]api.Problem) (problems []api.Problem) {
	isListed := map[api.Ref]bool{}

	for _, o := range objects {
		pod, isPod := o.(*api.Pod)
		if !isPod || pod.Spec.Job == "" || !isLive(pod) {
			continue
		}

		job := api.Jobs.Ref(pod.Meta.Namespace, pod.Spec.Job)

		if node := findAwaitedNode(pod, nodeProblems, ""); node != "" && !isListed[job] {
			isListed[job] = true

			problems = append(problems, api.Problem{
				Object:  job,
				Reason:  api.ReasonJobStuck,
				Cause:   nodeProblems[node].Reason,
				Message: "cannot finish its run: it waits for a node that " + nodeProblems[node].Message,
			})
		}
	}

	return problems
}
