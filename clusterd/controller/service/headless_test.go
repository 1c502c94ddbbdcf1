package service

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestSlicesOfStatefulAppsHavePorts(t *testing.T) {
	app := &api.App{Meta: api.Meta{Name: "db", Namespace: "default"}}

	pod := &api.Pod{Meta: api.Meta{Name: "db-0-a", UID: "a"}}
	pod.Spec.App = "db"
	pod.Spec.Ordinal = new(0)
	pod.Spec.Ports = map[string]api.Port{"sql": "5432", "gossip": "7946/udp"}
	pod.Status.IP = "10.244.1.2"

	if got := planHeadless(app, nil, []*api.Pod{pod}, nil).String(); !strings.Contains(got, ":7946:5432") {
		t.Errorf("got the plan %q, want the ports 7946 and 5432", got)
	}

	if got := listNamedPorts(pod); got["gossip/udp"] != 7946 || got["sql"] != 5432 {
		t.Errorf("got the ports %v, want gossip/udp and sql", got)
	}
}

func TestPodsThatAreNotReadyAreListedOnRequest(t *testing.T) {
	app := &api.App{Meta: api.Meta{Name: "web", Namespace: "default"}}

	starting := &api.Pod{Meta: api.Meta{Name: "web-a", UID: "a"}}
	starting.Status.IP = "10.244.1.2"

	stopping := &api.Pod{Meta: api.Meta{Name: "web-b", UID: "b"}}
	stopping.Status.IP = "10.244.1.3"
	stopping.Status.Phase = api.PhaseStopping

	for isRequested, want := range map[bool]string{
		false: "= endpoints=0\n",
		true:  "~ web-h0 web-a=10.244.1.2(not ready)\n= endpoints=1\n",
	} {
		ring := &api.Service{Effective: api.ServiceSpec{Apps: []string{"web"}, PublishNotReady: &isRequested}}

		if got := planHeadless(app, []*api.Service{ring}, []*api.Pod{starting, stopping}, nil).String(); got != want {
			t.Errorf("publish_not_ready = %t: got the plan %q, want %q", isRequested, got, want)
		}
	}
}
