package service

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newPodInState returns pod n of the app web. Pods with a lower number have begun to fail earlier.
func newPodInState(n int, state string) *api.Pod {
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	name := fmt.Sprint("web-", n)

	pod := &api.Pod{Meta: api.Meta{Name: name, UID: name}}
	pod.Spec.Revision = "good"
	pod.Spec.Node = fmt.Sprint("w", n)
	pod.Spec.Ports = map[string]api.Port{"http": "80"}

	st := &pod.Status
	st.Phase = api.PhaseRunning
	st.IP = fmt.Sprintf("10.244.%d.2", n)
	st.ReadyAt = noon.Add(-time.Hour)
	st.Failing = &api.FailingCheck{Since: noon.Add(time.Duration(n) * time.Second), AcceptsConnections: true}

	switch state {
	case "ready":
		st.Ready = true
		st.Failing = nil
	case "healed":
		st.Ready = true
		st.ReadyAt = noon.Add(time.Minute)
		st.Failing = nil
	case "restarted":
		st.Containers = map[string]api.ContainerStatus{"main": {Last: &api.Exit{At: noon.Add(time.Minute)}}}
	case "closed":
		st.Failing.AcceptsConnections = false
	case "unreported":
		st.Failing = nil
	case "unreachable":
		st.Reason = api.ReasonUnreachable
	case "new":
		pod.Spec.Revision = "new"
	case "starting":
		*st = api.PodStatus{Phase: api.PhaseStarting}
	case "stuck":
		*st = api.PodStatus{Phase: api.PhaseStarting, Reason: api.ReasonImageUnavailable}
	}

	return pod
}

// describeEndpoints returns for each of n pods whether it gets connections, and whether it is spared.
func describeEndpoints(p plan, n int) string {
	states := strings.Fields(strings.Repeat("- ", n))

	for _, slice := range p.put {
		for _, e := range slice.Spec.Addresses {
			var words []string
			if !e.Draining {
				words = append(words, "serves")
			}

			if e.Spared {
				words = append(words, "spared")
			}

			states[e.Pod[len("web-")]-'0'] = strings.Join(words, "+")
		}
	}

	return strings.Join(states, " ")
}

func TestPodsThatFailTheirCheck(t *testing.T) {
	app := &api.App{Meta: api.Meta{Name: "web"}, Effective: api.AppSpec{}.WithDefaults()}
	app.Status.Rollout = api.Rollout{Phase: api.RolloutComplete, Revision: "good"}

	spec := api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}}
	svc := &api.Service{Meta: api.Meta{Name: "web"}, Effective: spec.WithDefaults()}

	for name, c := range map[string]struct{ pods, want string }{
		"all fail":                  {"failing failing failing", "serves serves+spared serves+spared"},
		"one replica":               {"failing", "serves"},
		"one replica, restarted":    {"restarted", "serves"},
		"one stays ready":           {"failing failing ready", "- - serves"},
		"restart has not helped":    {"restarted failing failing", "- serves+spared serves+spared"},
		"restart has helped":        {"healed failing failing", "serves - spared"},
		"two restarts have helped":  {"healed healed failing failing failing", "serves serves - - spared"},
		"closed port":               {"failing closed failing", "serves+spared - serves+spared"},
		"replacement starts":        {"starting failing failing", "- serves+spared serves+spared"},
		"replacement cannot start":  {"stuck failing failing", "- serves serves+spared"},
		"dead node":                 {"unreachable failing failing", "- serves serves+spared"},
		"older agent or own checks": {"unreported unreported", "- -"},
		"only a new version":        {"new new", "- -"},
		"both versions":             {"new failing failing", "- serves serves+spared"},
	} {
		t.Run(name, func(t *testing.T) {
			var pods []*api.Pod
			for n, state := range strings.Fields(c.pods) {
				pods = append(pods, newPodInState(n, state))
			}

			p := planService(svc, app, api.EndpointsTarget{}, pods, nil, false)
			if got := describeEndpoints(p, len(pods)); got != c.want {
				t.Errorf("with a service: got %q, want %q", got, c.want)
			}

			if want := strings.Count(c.pods, "ready") + strings.Count(c.pods, "healed"); p.status.Endpoints != want {
				t.Errorf("the status has %d endpoints, want the %d ready ones", p.status.Endpoints, want)
			}

			if got := describeEndpoints(planHeadless(app, nil, pods, nil), len(pods)); got != c.want {
				t.Errorf("without a service: got %q, want %q", got, c.want)
			}
		})
	}
}

func TestOnlyReadyPodPassesTurnOn(t *testing.T) {
	app := &api.App{Meta: api.Meta{Name: "web"}, Effective: api.AppSpec{Replicas: new(2)}.WithDefaults()}
	app.Status.Desired = 2
	app.Status.Rollout = api.Rollout{Phase: api.RolloutComplete, Revision: "good"}

	spec := api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}}
	svc := &api.Service{Meta: api.Meta{Name: "web"}, Effective: spec.WithDefaults()}
	restarted, spared := newPodInState(0, "restarted"), newPodInState(1, "failing")

	for name, next := range map[string]func([]*api.Pod, []*api.Endpoints) plan{
		"service": func(pods []*api.Pod, existing []*api.Endpoints) plan {
			return planService(svc, app, api.EndpointsTarget{}, pods, existing, false)
		},
		"no service": func(pods []*api.Pod, existing []*api.Endpoints) plan {
			return planHeadless(app, nil, pods, existing)
		},
	} {
		for _, state := range []string{"gone", "new", "stuck", "unreachable", "healed"} {
			pods := []*api.Pod{spared}
			if state != "gone" {
				pods = append(pods, newPodInState(0, state))
			}

			before := next([]*api.Pod{restarted, spared}, nil)

			after := next(pods, before.put)
			if len(after.put) == 0 {
				after = before
			}

			if got := describeEndpoints(after, 2); strings.Contains(got, "spared") == (state == "healed") {
				t.Errorf("%s, the restarted pod is %s: got %q", name, state, got)
			}
		}
	}

	app.Status.History = []api.Rollout{app.Status.Rollout}
	app.Status.Rollout = api.Rollout{Phase: api.RolloutInProgress, Revision: "new"}

	p := planHeadless(app, nil, []*api.Pod{newPodInState(0, "new"), spared}, nil)
	if got := describeEndpoints(p, 2); got != "- serves+spared" {
		t.Errorf("the failure begins in the middle of a rollout: got %q", got)
	}
}
