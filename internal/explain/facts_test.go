package explain

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func newPodWithFacts(name string, facts api.PodFacts) *api.Pod {
	return &api.Pod{
		Meta:   api.Meta{Name: name, Namespace: "shop"},
		Spec:   api.PodSpec{App: "web", Node: "w1"},
		Status: api.PodStatus{Phase: api.PhaseRunning, Ready: true, Facts: facts},
	}
}

func newAppWithReadyPods(n int) *api.App {
	a := &api.App{Meta: api.Meta{Name: "web", Namespace: "shop"}}
	a.Effective.Replicas = &n
	a.Status = api.AppStatus{Ready: n, Replicas: n, Desired: n, Rollout: api.Rollout{Phase: api.RolloutComplete}}

	return a
}

func newServiceAt(namespace, name, ip string, port, endpoints int) *api.Service {
	s := &api.Service{Meta: api.Meta{Name: name, Namespace: namespace}}
	s.Spec = api.ServiceSpec{App: name, IP: ip, Ports: map[string]api.ServicePort{"main": {Port: port}}}
	s.Effective = s.Spec
	s.Status.Endpoints = endpoints

	return s
}

func TestFactsOfReadyPods(t *testing.T) {
	limit := func(r api.LimitedResource) api.PodFacts {
		return api.PodFacts{Limits: []api.LimitHit{{Resource: r, Container: api.MainContainer, Path: "/data"}}}
	}
	closed := func(listener string) api.PodFacts {
		return api.PodFacts{ClosedPorts: []int{80}, Listeners: []string{listener}}
	}

	for name, test := range map[string]struct {
		facts        api.PodFacts
		isProblem    bool
		message, fix string
	}{
		"other port": {closed("0.0.0.0:3000"), true, "listens on 0.0.0.0:3000", "Set target = 3000"},
		"loopback":   {closed("127.0.0.1:80"), true, "port 80", "listen on 0.0.0.0:80"},
		"processes":  {limit(api.LimitProcesses), true, "processes", "raise limits.pids"},
		"disk":       {limit(api.LimitDisk), true, "no space left at /data", "Enlarge"},
		"cpu":        {limit(api.LimitCPU), false, "throttled", "limits.cpu"},
		"optional host": {
			api.PodFacts{Connections: []api.FailedConnection{{Failure: api.ConnectionUnknown, Name: "a.example"}}},
			false, "cannot reach a.example", "If the program needs a.example",
		},
	} {
		t.Run(name, func(t *testing.T) {
			app := newAppWithReadyPods(2)
			pods := []*api.Pod{newPodWithFacts("web-0", test.facts), newPodWithFacts("web-1", test.facts)}

			x := why(app, withPods(pods)...)
			if len(x.Causes) != 1 || (x.State == api.StateFailing) != test.isProblem {
				t.Fatalf("got %+v, want one cause for both pods, and failing: %t", x, test.isProblem)
			}

			if c := x.Causes[0]; !strings.Contains(c.Message, test.message) || !strings.Contains(c.Fix, test.fix) {
				t.Errorf("got %q with the fix %q, want %q and %q", c.Message, c.Fix, test.message, test.fix)
			}

			problems := listProblems(newCluster(time.Now(), app, pods[0], pods[1]))
			if (len(problems) > 0) != test.isProblem {
				t.Fatalf("got the problems %+v, want one: %t", problems, test.isProblem)
			}

			for _, p := range problems {
				if !strings.Contains(p.Detail, test.message) || !strings.Contains(p.Fix, test.fix) {
					t.Errorf("got %+v, want %q and %q in it", p, test.message, test.fix)
				}
			}
		})
	}
}

func TestClosedPortFailsOnlyTheServicesThatSendToIt(t *testing.T) {
	pod := newPodWithFacts("web-0", api.PodFacts{ClosedPorts: []int{80}})
	route := &api.Route{Meta: api.Meta{Namespace: "shop", Name: "web"}, Effective: api.RouteSpec{Service: "web"}}

	for port, want := range map[int]string{80: api.StateFailing, 81: api.StateHealthy} {
		service := newServiceAt("shop", "web", "10.96.0.1", port, 1)

		for _, o := range []api.Any{service, route} {
			if x := why(o, newAppWithReadyPods(1), pod, service); x.State != want {
				t.Errorf("%s with port %d is %s, want %s", o.Ref(), port, x.State, want)
			}
		}
	}
}

func TestFixNamesWhatIsBehindADestination(t *testing.T) {
	services := []api.Any{
		newServiceAt("shop", "postgres", "10.96.0.1", 5432, 1),
		newServiceAt("shop", "db", "10.96.0.2", 3306, 0),
		newServiceAt("billing", "ledger", "10.96.0.3", 80, 1),
	}
	s := subject{owner: api.Apps.Ref("shop", "web"), cluster: newCluster(api.Now(), services...)}
	s.cluster.reset(new(newInquiry()))

	refused := func(address string, port int) api.FailedConnection {
		return api.FailedConnection{Failure: api.ConnectionRefused, Address: address, Port: port}
	}
	unknown := func(name string) api.FailedConnection {
		return api.FailedConnection{Failure: api.ConnectionUnknown, Name: name}
	}

	for want, c := range map[string]api.FailedConnection{
		"has no port 5433, only port 5432":       refused("10.96.0.1", 5433),
		"app db, which has no ready pod":         refused("10.96.0.2", 3306),
		"localhost is the pod itself":            refused("127.0.0.1", 5432),
		"check the address and the port":         refused("10.96.0.99", 80), // a service that the reader may not read
		"There is a service postgres.":           unknown("postgress"),
		"There is a service ledger.billing.svc.": unknown("ledger"),
		"Service db leads to app db":             unknown("tasks.db.shop.svc"),
		"its name is vault.blue.svc.":            unknown("vault.blue"),
		`another team, ask them to add "shop/`:   {Failure: api.ConnectionDenied, Address: "10.96.0.99", Port: 80},
		"or create a service with it":            unknown("mq"),
		"or create its DNS record":               unknown("postgress.example.com"),
		"--to app/billing/ledger --port 80":      {Failure: api.ConnectionDenied, Address: "10.96.0.3", Port: 80},
		`namespace a to add "shop/web"`:          {Failure: api.ConnectionDenied, Name: "rates.a.svc", Port: 80},
		"ask the team of namespace hidden":       {Failure: api.ConnectionDenied, Name: "rates.hidden", Port: 80},
		"ask the team of namespace b":            {Failure: api.ConnectionDenied, Name: "db-0.db.b.svc", Port: 80},
		"--to example.com --port 80":             {Failure: api.ConnectionDenied, Name: "example.com", Port: 80},
		"why app/web -n shop --to ADDRESS --por": {Failure: api.ConnectionDenied, Name: "$(id)", Port: 80},
	} {
		if got := fixOfConnection(c, s); !strings.Contains(got, want) {
			t.Errorf("fix of %+v is %q, want %q in it", c, got, want)
		}
	}
}

func TestApplyAndWhyHaveTheFactsOfACrash(t *testing.T) {
	pod := newPodWithFacts("web-0", api.PodFacts{
		Connections: []api.FailedConnection{{Failure: api.ConnectionUnknown, Name: "db"}},
	})
	pod.Status.Ready = false
	pod.Status.Fatal = &api.Cause{Reason: api.ReasonCrashLoop, Message: "main exited", ExitCode: new(1)}

	x := why(pod)
	if len(x.Causes) != 1 {
		t.Fatalf("got %+v, want the fact as a part of the crash", x.Causes)
	}

	advice, _, _ := strings.Cut(x.Causes[0].Fix, "\n")

	lines := FailureLines(PodFailure(pod), api.Apps.Ref("shop", "web"))
	for _, want := range []string{"Observed: the pod cannot reach db: DNS has no such name.", "Fix: " + advice} {
		if !slices.Contains(lines, want) {
			t.Errorf("got %q, want the line %q", lines, want)
		}
	}
}

func TestFixSaysOnlyWhatTheNodeHasChecked(t *testing.T) {
	const noLimit = "\nAlready ruled out: the pod's own limits (CPU, memory, processes, disk)"
	const overload = " The node itself may still be overloaded: clusterd top nodes"

	for _, test := range []struct {
		version, runtime string
		isHostNetwork    bool
		want             string
	}{
		{"2", "", false, noLimit + ", a failed DNS lookup or TCP connection." + overload},
		{"2", "", true, noLimit + "." + overload},
		{"2", "cri", false, "\nAlready ruled out: a failed DNS lookup or TCP connection."},
		{"1", "", false, ""},
	} {
		pod := newPodWithFacts("web-0", api.PodFacts{})
		pod.Spec.HostNetwork = &test.isHostNetwork
		pod.Status.Ready = false
		pod.Status.Fatal = &api.Cause{Reason: api.ReasonCrashLoop, Message: "main exited"}

		inquiry := newInquiry()
		inquiry.Version = "2"
		node := &api.Node{Meta: api.Meta{Name: "w1"}}
		node.Status = api.NodeStatus{Version: test.version, Runtime: api.NodeRuntime{Name: test.runtime}}

		want := "Read the log of the program: clusterd logs pod/web-0 -n shop" + test.want
		if got := ask(inquiry, pod, node).Causes[0].Fix; got != want {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}

func TestLastExitIsToldForADayAndBeforeAFailingCheck(t *testing.T) {
	explainAfter := func(age time.Duration, reason api.Reason) (reasons []api.Reason) {
		pod := newPodWithFacts("web-0", api.PodFacts{})
		pod.Status.Ready = reason == ""
		pod.Status.Containers = map[string]api.ContainerStatus{api.MainContainer: {
			State:   api.ContainerRunning,
			Ready:   reason == "",
			Reason:  reason,
			Message: string(reason),
			Last:    &api.Exit{Code: 137, KilledBy: api.KilledByDisk, At: api.Now().Add(-age)},
		}}

		for _, c := range why(newAppWithReadyPods(1), pod).Causes {
			reasons = append(reasons, c.Reason)

			if strings.Contains(c.Message+c.Fix, "root file system") != (c.Reason == api.ReasonRestarted) {
				t.Errorf("got %+v, want the root file system in the exit, and only there", c)
			}
		}

		return reasons
	}

	got := explainAfter(time.Hour, api.ReasonUnhealthy)
	if !slices.Equal(got, []api.Reason{api.ReasonRestarted, api.ReasonUnhealthy}) {
		t.Errorf("with a failing check: got %v, want the exit first", got)
	}

	if got := explainAfter(time.Hour, ""); len(got) != 1 {
		t.Errorf("ready after an hour: got %v, want the exit", got)
	}

	if got := explainAfter(25*time.Hour, ""); len(got) != 0 {
		t.Errorf("ready after a day: got %v, want nothing", got)
	}
}

func TestProblemNamesOnlyADependencyOfItsNamespace(t *testing.T) {
	pod := newPodWithFacts("web-0", api.PodFacts{Connections: []api.FailedConnection{
		{Failure: api.ConnectionRefused, Name: "chosen-by-the-pod", Address: "10.96.0.2", Port: 3306},
	}})
	pod.Status.Fatal = &api.Cause{Reason: api.ReasonCrashLoop}

	for namespace, want := range map[string]bool{"shop": true, "billing": false} {
		objects := []api.Any{newAppWithReadyPods(1), pod, newServiceAt(namespace, "mysql", "10.96.0.2", 3306, 0)}

		p := findProblem(time.Now(), objects...)
		if strings.Contains(p.Message+p.Detail+p.Fix, "mysql") != want || strings.Contains(p.Message, "chosen") {
			t.Errorf("service in %s: got %+v, want its name: %t, and no text of the pod", namespace, p, want)
		}
	}
}

func TestApplyNamesTheServiceBehindAnAddress(t *testing.T) {
	pod := newPodWithFacts("web-0", api.PodFacts{
		Connections: []api.FailedConnection{{Failure: api.ConnectionRefused, Address: "10.96.0.2", Port: 3306}},
	})
	cause := PodCause(pod, api.ReasonCrashLoop, "main exited")

	app := newAppWithReadyPods(1)
	app.Status.Rollout = api.Rollout{Phase: api.RolloutFailed, Cause: cause}

	service := newServiceAt("shop", "db", "10.96.0.2", 3306, 0)

	got := strings.Join(FailureLines(cause, app.Ref(), why(app, service).Causes...), "\n")
	if want := "Fix: Service db leads to app db, which has no ready pod."; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}

func TestRolledBackReleaseNamesThePortsOfAService(t *testing.T) {
	pod := newPodWithFacts("web-0", api.PodFacts{Connections: []api.FailedConnection{
		{Failure: api.ConnectionRefused, Name: "api", Address: "10.96.0.2", Port: 8080},
	}})
	cause := PodCause(pod, api.ReasonRequestsFailed, "9 of 21 requests failed")

	// The rollback has just begun, and has deleted the pod.
	app := newAppWithReadyPods(1)
	app.Meta.Generation = 3
	app.Status.Rollout = api.Rollout{Phase: api.RolloutInProgress}
	app.Status.History = []api.Rollout{{Phase: api.RolloutRolledBack, Cause: cause}}

	service := newServiceAt("shop", "api", "10.96.0.2", 80, 1)

	for want, explained := range map[string][]api.Finding{
		"Service api has no port 8080, only port 80.": why(app, service).Causes,
		"  clusterd why app/web -n shop":              nil,
	} {
		got := strings.Join(FailureLines(cause, api.Apps.Ref("shop", "web"), explained...), "\n")
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}

func TestRolloutSaysThatPreviousPodsServe(t *testing.T) {
	app := newAppWithReadyPods(1)
	app.Status.Rollout = api.Rollout{Phase: api.RolloutInProgress, Revision: "new"}

	pod := newPodWithFacts("web-0", api.PodFacts{})
	pod.Status.IP = "10.244.0.2"

	if got := why(app, pod).Summary; !strings.Contains(got, "1 previous pod serves") {
		t.Errorf("got %q, want the previous pod in it", got)
	}
}

func TestDestinationsBeyondTheLastCauseCostNoSearch(t *testing.T) {
	var pods []*api.Pod

	for i := range 200 {
		failed := api.FailedConnection{Failure: api.ConnectionRefused, Address: fmt.Sprint("192.0.2.", i), Port: 80}
		facts := api.PodFacts{Connections: []api.FailedConnection{failed}}
		pods = append(pods, newPodWithFacts(fmt.Sprint("web-", i), facts))
	}

	searches := 0
	inquiry := newInquiry()
	inquiry.CanRead = func(api.Ref) bool {
		searches++
		return false
	}

	// A cause that is shown takes one search for its message, and one for its fix.
	x := ask(inquiry, newAppWithReadyPods(len(pods)), withPods(pods, newServiceAt("shop", "db", "", 80, 1))...)
	if len(x.Causes) != maxCauses || searches > 2*maxCauses {
		t.Errorf("got %d causes from %d searches, want %d from twice as many", len(x.Causes), searches, maxCauses)
	}
}

func TestFailingCheckPointsToTheRunThatItHasEnded(t *testing.T) {
	killedAt := api.Now().Add(-time.Minute)

	for readyAt, want := range map[time.Time]bool{killedAt.Add(-time.Hour): true, killedAt.Add(time.Second): false} {
		pod := newPodWithFacts("web-0", api.PodFacts{})
		pod.Status.ReadyAt = readyAt
		pod.Status.Containers = map[string]api.ContainerStatus{api.MainContainer: {
			Restarts: 1,
			Last:     &api.Exit{KilledBy: api.KilledByCheck, At: killedAt},
		}}

		fix := pointToLog(api.Cause{Reason: api.ReasonUnhealthy, Pod: "web-0"}, subject{pod: pod}).Fix
		if strings.Contains(fix, "--previous") != want {
			t.Errorf("ready %s after the kill: got %q, want --previous: %t", readyAt.Sub(killedAt), fix, want)
		}
	}
}

func TestCrashBeforeListeningIsNoWrongPort(t *testing.T) {
	crash := &api.Cause{Reason: api.ReasonCrashLoop, Facts: api.PodFacts{ClosedPorts: []int{3000}}}
	if got := strings.Join(FailureLines(crash, api.Apps.Ref("shop", "web")), "\n"); strings.Contains(got, "3000") {
		t.Errorf("got %q, want nothing about the port", got)
	}
}
