package explain

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestStatesShowAFaultAtEveryObjectThatSuffers(t *testing.T) {
	const failure = `"failure":{"since":"2026-03-01T00:00:00Z","app":"web","reason":"no_ready_pods"}`

	const oneReady = `app web "effective":{"replicas":1},"status":{"ready":1,"desired":1}`

	const route = `route r "effective":{"service":"s"}`

	service := func(status string) string {
		return `service s "spec":{"app":"web"},"effective":{"ports":{"http":{"port":80}}},"status":{` + status + `}`
	}
	restarted := func(at string) string {
		return `pod web-1 "spec":{"app":"web"},"status":{"phase":"running","ready":true,` +
			`"containers":{"main":{"state":"running","last":{"code":1,"at":"` + at + `"}}}}`
	}

	for name, test := range map[string]struct {
		objects []string
		want    string
	}{
		"healthy app": {objects: []string{oneReady}},
		"app that has just crashed": {
			[]string{oneReady, restarted("2026-03-02T11:58:00Z")},
			"App degraded",
		},
		"app that has crashed an hour ago": {objects: []string{oneReady, restarted("2026-03-02T11:00:00Z")}},
		"first rollout": {
			[]string{`app web "effective":{"replicas":1},"status":{"desired":1,"rollout":{"phase":"in_progress"}}`},
			"App progressing",
		},
		"app and route that no controller has seen": {
			[]string{`app web "meta":{"generation":1},"effective":{"replicas":0}`, `route r "meta":{"generation":1}`},
			"App progressing, Route progressing",
		},
		"app that was rolled back": {objects: []string{`app web "effective":{"replicas":1},"status":{"ready":1,` +
			`"history":[{"phase":"rolled_back","ended_at":"2026-03-02T11:59:00Z"}]}`}},
		"route of a failing app": {
			[]string{
				`app web "effective":{"replicas":1},"status":{"desired":1}`,
				route + `,"status":{` + failure + `}`,
				service(`"reason":"pods_not_ready"`),
			},
			"App failing, Route failing, Service failing",
		},
		"canary that waits": {
			[]string{`app web "effective":{"replicas":1},"status":{"ready":1,"desired":1,` +
				`"rollout":{"phase":"in_progress","held_since":"2026-03-01T00:00:00Z"}}`},
			"App waiting",
		},
		"service of a failing app": {
			[]string{
				`service s "spec":{"app":"web"},"status":{"reason":"pods_not_ready"}`,
				`app web "effective":{"replicas":1},"status":{"desired":1}`,
			},
			"App failing, Service failing",
		},
		"service and route of an app that lacks a pod": {
			[]string{
				route,
				service(`"endpoints":1`),
				`app web "effective":{"replicas":2},"status":{"ready":1,"desired":2}`,
			},
			"App failing, Route degraded, Service degraded",
		},
		"app that answers a route with errors": {
			[]string{oneReady, `route r "status":{"failure":{"since":"2026-03-01T00:00:00Z","app":"web"}}`},
			"App failing, Route failing",
		},
		"paused namespace": {
			[]string{
				`app web "effective":{"replicas":1},"status":{"pause":{"since":"2026-03-01T00:00:00Z"},` +
					`"rollout":{"phase":"in_progress","held_since":"2026-03-01T00:00:00Z"}}`,
				`job j "status":{"reason":"paused"}`,
				route,
				service(`"reason":"paused"`),
			},
			"App paused, Job paused, Route paused, Service paused",
		},
		"service without its app": {[]string{`service s "status":{"reason":"app_missing"}`}, "Service waiting"},
		"sleeping service":        {objects: []string{`service s "status":{"reason":"sleeping"}`}},
		"suspended job":           {[]string{`job j "status":{"reason":"suspend"}`}, "Job waiting"},
		"running job":             {[]string{`job j "status":{"reason":"run_in_progress","runs":[{"phase":"running"}]}`}, "Job progressing"},
		"app without replicas": {
			[]string{service(`"reason":"no_replicas"`), route},
			"Route waiting, Service waiting",
		},
		"volume that no pod has mounted": {
			[]string{`volume v "status":{"phase":"pending","reason":"not_mounted"}`},
			"Volume waiting",
		},
		"cordoned node": {
			[]string{`node w1 "spec":{"cordoned":true},"status":{"health":{"verdict":"ready"}}`},
			"Node waiting",
		},
		"draining node": {
			[]string{`node w1 "spec":{"drain":{}},"status":{"health":{"verdict":"ready"}}`},
			"Node progressing",
		},
		"volume of a dead node": {
			[]string{`node w1 "status":{"health":{"verdict":"dead"}}`, `volume v "status":{"node":"w1"}`},
			"Node failing, Volume failing",
		},
	} {
		var objects []api.Any
		for _, text := range test.objects {
			objects = append(objects, parseProblemObject(t, text))
		}

		checkViewsAgree(t, objects)

		var states []string
		for _, s := range newCluster(problemTime, objects...).Report().States {
			states = append(states, fmt.Sprint(s.Object.Kind, " ", s.State))
		}

		if got := strings.Join(states, ", "); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestStateOfACrashingAppAgreesWithItsReadyPods(t *testing.T) {
	const want = api.ReasonCrashLoop

	for ready := range 2 {
		objects := []api.Any{
			parseProblemObject(t, fmt.Sprintf(`app web "effective":{"replicas":1},"status":{"ready":%d}`, ready)),
			parseProblemObject(t, `pod p "spec":{"app":"web"},"status":{"fatal":{"reason":"crash_loop"}}`),
		}

		states := newCluster(problemTime, objects...).Report().States
		if len(states) != 1 || states[0].Reason != want || states[0].Activity != "" {
			t.Errorf("with %d ready pods: got %+v, want the reason %s", ready, states, want)
		}
	}
}

func TestPodThatFailsItsFirstChecksIsStillStarting(t *testing.T) {
	const unready = `pod p "spec":{"node":"w1"},"status":{"phase":"running","reason":"unhealthy"`

	for status, want := range map[string]string{
		``:                                      api.StateProgressing,
		`,"ready_at":"2026-03-01T00:00:00Z"`:    api.StateFailing,
		`,"containers":{"main":{"restarts":1}}`: api.StateFailing,
	} {
		if got := PodState(parseProblemObject(t, unready+status+"}").(*api.Pod)); got != want {
			t.Errorf("with %q: got %s, want %s", status, got, want)
		}
	}
}

func TestGetAndWhyGiveAnAppOneState(t *testing.T) {
	const (
		readyPod = `pod web-1 "spec":{"app":"web","node":"w1"},"status":{"phase":"running","ready":true}`
		oneReady = `app web "effective":{"replicas":1},"status":{"ready":1,"replicas":1,"desired":1,`
	)

	for name, texts := range map[string][]string{
		"the next pod would not start": {oneReady + `"cannot_heal":{"reason":"quota"}}`, readyPod},
		"the gauge has no value":       {oneReady + `"metric_problem":{"since":"2026-03-01T00:00:00Z"}}`, readyPod},
		"the second pod fits no node": {
			`app web "effective":{"replicas":2},"status":{"ready":1,"replicas":2,"desired":2}`,
			readyPod,
			`pod web-2 "spec":{"app":"web"},"status":{"phase":"pending","reason":"unschedulable","message":"no room"}`,
		},
	} {
		objects := parseObjects(t, texts...)
		checkViewsAgree(t, objects)

		if x := why(objects[0], objects[1:]...); x.State != api.StateFailing {
			t.Errorf("%s: got %s, want failing", name, x.State)
		}
	}
}

func parseObjects(t *testing.T, texts ...string) (objects []api.Any) {
	t.Helper()

	for _, text := range texts {
		objects = append(objects, parseProblemObject(t, text))
	}

	return objects
}

// After nodeagent leave, the only copy of a volume is away, so its backups stop, and its sleeping app cannot wake.
func TestVolumeOnANodeThatIsOffIsAProblem(t *testing.T) {
	const drained = `"status":{"drain":{"phase":"drained"},"health":{"verdict":"left","since":"2026-03-02T11:59:00Z"}}`

	for node, want := range map[string]api.Reason{
		`"status":{"health":{"verdict":"dead"}}`:     api.ReasonNodeDown,
		`"status":{"health":{"verdict":"left"}}`:     api.ReasonVolumeUnavailable,
		`"spec":{"drain":{}},` + drained:             api.ReasonVolumeUnavailable,
		`"spec":{"drain":{"reboot":"a"}},` + drained: "",
	} {
		objects := parseObjects(t, "node w1 "+node, `volume data "status":{"phase":"lost","node":"w1"}`)

		if got := findProblem(problemTime, objects...).Reason; got != want {
			t.Errorf("%s: got %q, want %q", node, got, want)
		}
	}
}

func TestWaitingCanaryHidesNoFailure(t *testing.T) {
	objects := parseObjects(t,
		`app web "effective":{"replicas":1},"status":{"ready":2,"message":"the canary is healthy, promote it",`+
			`"rollout":{"phase":"in_progress","held_since":"2026-03-01T00:00:00Z"}}`,
		`route r "status":{"failure":{"since":"2026-03-01T00:00:00Z","app":"web","message":"a third fail"}}`)
	checkViewsAgree(t, objects)

	x := why(objects[0], objects[1])
	if x.State != api.StateFailing || x.Activity != api.StateWaiting || !strings.Contains(x.Summary, "a third fail") {
		t.Errorf("got %s (%s): %s, want it failing and waiting, with its requests", x.State, x.Activity, x.Summary)
	}

	if got := fmt.Sprint(x.Summary, x.Causes[0].Actions, x.Causes[1].Actions); strings.Contains(got, "promote") {
		t.Errorf("got %q, want no advice to promote", got)
	}
}

func TestPausedNamespaceSaysSinceWhenAndHowToResume(t *testing.T) {
	namespace := parseProblemObject(
		t,
		`namespace shop "status":{"pause":{"phase":"paused","since":"2026-03-02T12:00:00Z"}}`,
	)
	report := newCluster(problemTime, namespace).Report()

	if s := report.States; len(s) != 1 || s[0].State != api.StatePaused || !s[0].Since.Equal(problemTime) {
		t.Errorf("got the states %+v, want it paused since %s", s, problemTime)
	}

	if len(report.Problems) > 0 || fmt.Sprint(report.Notes[0].Actions) != "[clusterd resume shop]" {
		t.Errorf("got %+v, want only a note with the way to resume", report)
	}
}

func TestExpiredCertificateHasExpiredSinceItsEnd(t *testing.T) {
	route := parseProblemObject(t, `route r "status":{"issuance":{"reason":"certificate_invalid"},`+
		`"certificate":{"issuer":"secret","not_after":"2026-03-02T11:00:00Z"}}`)

	got := findProblem(problemTime, route)
	if !strings.Contains(got.Message, "expired at") || !got.Since.Equal(problemTime.Add(-time.Hour)) || got.Fix == "" {
		t.Errorf("got %+v, want that it has expired an hour ago, and a fix", got)
	}
}

func TestVolumeWithoutInodesSaysSo(t *testing.T) {
	volume := parseProblemObject(t, `volume data "status":{"data":{"space_percent":5,"inodes_percent":99}}`)

	if got := findProblem(problemTime, volume).Message; !strings.Contains(got, "99% of its inodes") {
		t.Errorf("got %q, want its inodes", got)
	}
}

func TestServerThatIsCutOffBlamesNoNode(t *testing.T) {
	const silent = ` "status":{"health":{"verdict":"partitioned","reason":"mass_failure"}}`

	got := listProblems(newCluster(problemTime, parseObjects(t, "node w1"+silent, "node w2"+silent)...))
	if len(got) != 1 || got[0].Object != api.NetworkRef || !strings.HasSuffix(got[0].Detail, "w1, w2") {
		t.Errorf("got %+v, want one problem of the network that names the nodes", got)
	}
}

func TestProblemHasTheEvidenceOfItsOwnCause(t *testing.T) {
	const (
		short     = `app web "effective":{"replicas":2},"status":{"ready":1,"message":"the status"`
		running   = `pod a "spec":{"app":"web","node":"w1"},"status":{"phase":"running","ready":true`
		throttled = running + `,"facts":{"limits":[{"resource":"cpu"}]}}`
		restarted = running + `,"containers":{"main":{"state":"running","last":{"at":"2026-03-02T11:59:00Z"}}}}`
	)

	for want, texts := range map[string][]string{
		"no quota": {short + `,"reason":"quota","refused":{"reason":"quota","message":"no quota"}}`, throttled},
		"no room": {
			short + `}`, restarted, `pod b "spec":{"app":"web"},"status":{"reason":"unschedulable","message":"no room"}`,
		},
		"the status": {short + `}`, running + `}`, `node w1 "effective":{"drain":{}}`},
		"exit 1": {`job j "spec":{"schedule":"@hourly"},"status":{"runs":[{"phase":"cancelled","reason":"replaced"},` +
			`{"phase":"failed","cause":{"reason":"exited","message":"exit 1"}}]}`},
	} {
		if got := findProblem(problemTime, parseObjects(t, texts...)...); got.Detail != want {
			t.Errorf("got %+v, want the detail %q", got, want)
		}
	}
}

func TestAlertsStayOpenOnlyWhileTheirEndIsUnknown(t *testing.T) {
	for want, texts := range map[bool][]string{
		true: {`volume v "status":{"node":"w1","data":{"space_percent":97}}`, `node w1 "status":{"health":{"verdict":"left"}}`},
		false: {
			`app web "effective":{"replicas":1},"status":{"ready":1}`,
			`route r "status":{"failure":{"since":"2026-03-01T00:00:00Z","app":"web"}}`,
		},
	} {
		objects := parseObjects(t, texts...)

		if got := newCluster(problemTime, objects...).Report().Undecided[objects[0].Ref()]; got != want {
			t.Errorf("%s is undecided: %t, want %t", objects[0].Ref(), got, want)
		}
	}
}

func TestJobThatIsAboutToSucceedIsNotDegraded(t *testing.T) {
	objects := parseObjects(t,
		`job j "status":{"runs":[{"name":"r","phase":"running"}]}`,
		`pod p "spec":{"job":"j","run":"r","node":"w1"},"status":{"phase":"running",`+
			`"containers":{"main":{"state":"exited","last":{"code":0}}}}`)

	if x := why(objects[0], objects[1]); x.State != api.StateProgressing {
		t.Errorf("got %+v, want it progressing", x)
	}
}

func TestFullVolumeThatCannotGrowSaysSo(t *testing.T) {
	volume := parseProblemObject(t, `volume data "effective":{"size":"2Gi"},"status":{"reason":"volume_full",`+
		`"data":{"size":"1Gi","space_percent":99,"reason":"node_error"}}`)

	if got := findProblem(problemTime, volume); !strings.Contains(got.Fix, "restart its app") {
		t.Errorf("got %+v, want the way to its new size", got)
	}
}

func TestPodOfADrainedNodeLeadsToItsUndrain(t *testing.T) {
	got := findProblem(problemTime, parseObjects(t,
		`app web "effective":{"replicas":1}`,
		`pod p "spec":{"app":"web"},"status":{"reason":"unschedulable","data_node":"w1"}`,
		`node w1 "spec":{"drain":{}}`)...)

	if fmt.Sprint(got.Actions) != "[clusterd node undrain w1]" {
		t.Errorf("got %+v, want the undrain of the node with its data", got)
	}
}
