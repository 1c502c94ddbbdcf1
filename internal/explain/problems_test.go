package explain

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// problemTime is the current time of the cases. Objects are a day older.
var problemTime = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

// parseProblemObject returns an object from "kind name" and the fields of its JSON.
func parseProblemObject(t *testing.T, text string) api.Any {
	t.Helper()

	words := strings.SplitN(text, " ", 3)

	kind, err := api.Lookup(words[0])
	if err != nil {
		t.Fatal(err)
	}

	o := kind.New()
	meta := o.GetMeta()
	meta.Name = words[1]
	meta.CreatedAt = problemTime.Add(-24 * time.Hour)

	if kind.Info().Scope == api.Namespaced {
		meta.Namespace = "shop"
	}

	if err := json.Unmarshal([]byte("{"+words[2]+"}"), o); err != nil {
		t.Fatalf("%s: %v", text, err)
	}

	return o
}

func TestPlainTextBetweenNodesIsOneProblem(t *testing.T) {
	const w1 = `node w1 "status":{"network":{"encrypts_by_default":true,"unencrypted":["w2"]}}`

	for w2, want := range map[string]string{
		`"network":{}`: "Upgrade nodeagent on w2",
		`"network":{"encrypts_by_default":true,"unencrypted":["w1"]}`: "connect w1 with w2: open UDP port 7948",
		`"health":{"verdict":"left"}`:                                 "",
	} {
		objects := []api.Any{parseProblemObject(t, w1), parseProblemObject(t, `node w2 "status":{`+w2+`}`)}
		got := listProblems(newCluster(problemTime, objects...))

		if want == "" && len(got) == 0 {
			continue
		}

		if len(got) != 1 || want == "" || !strings.Contains(got[0].Fix, want) {
			t.Errorf("%s: got %+v, want %q", w2, got, want)
		}
	}
}

func TestListProblems(t *testing.T) {
	app := func(status string) string { return `app web "effective":{"replicas":2},"status":{` + status + `}` }
	pod := func(node, status string) string {
		return `pod p "spec":{"app":"web","node":"` + node + `"},"status":{` + status + `}`
	}
	node := func(verdict string) string { return `node w1 "status":{"health":{"verdict":"` + verdict + `"}}` }
	drained := func(drain string) string {
		return `node w1 "spec":{"drain":{` + drain + `}},"status":{"drain":{"phase":"drained"},` +
			`"health":{"verdict":"dead","since":"2026-03-02T11:00:00Z"}}`
	}
	rolledBack := func(at string) string {
		return app(`"ready":2,"history":[{"phase":"rolled_back","ended_at":"2026-03-02T` + at + `:00Z"}]`)
	}
	volume := func(backup string) string {
		return `volume data "effective":{"backup":{"schedule":"@hourly"}},` +
			`"status":{"node":"w1","data":{"size":"1Gi"},"backup":{` + backup + `}}`
	}

	elected := func(status string) string {
		return `app db "effective":{"replicas":2,"health":{"primary":{}}},"status":{"ready":2,` + status + `}`
	}

	ready := pod("w2", `"ready":true`)
	crashing := pod("w1", `"ready":true,"fatal":{"reason":"crash_loop","message":"PRIVATE"}`)
	cannotHeal := `"cannot_heal":{"reason":"refused","message":"PRIVATE"}`
	rolling := `"rollout":{"phase":"in_progress"}`
	noDNS := `node w1 "status":{"no_dns_servers":true,"health":{"verdict":"ready"}}`

	for name, test := range map[string]struct {
		objects []string
		want    string // reasons with causes, and "undecided"
	}{
		"edge down":      {[]string{`node w1 "status":{"edge_failure":"PRIVATE"}`}, "edge_down"},
		"edge refuses":   {[]string{`node w1 "status":{"edge_overloaded":true}`}, "edge_overloaded"},
		"bad record":     {[]string{`node w1 "status":{"unreadable":"PRIVATE"}`}, "unreadable_record"},
		"node too old":   {[]string{`node w1 "status":{"unknown_field":"PRIVATE"}`}, "unknown_field"},
		"no DNS":         {[]string{noDNS, `node w2 "status":{"health":{"verdict":"ready"}}`}, "no_dns_servers"},
		"air-gapped":     {[]string{noDNS, strings.Replace(noDNS, "w1", "w2", 1)}, ""},
		"DNS is unknown": {[]string{noDNS, `node w2 "status":{"version":"dev","health":{"verdict":"ready"}}`}, ""},
		"healthy":        {[]string{app(`"ready":2`), ready, ready, node("ready")}, ""},
		"degraded":       {[]string{app(`"ready":1,"message":"PRIVATE"`), ready, pod("w1", "")}, "app_degraded"},
		"unavailable":    {[]string{app(""), pod("", `"reason":"unschedulable"`)}, "app_unavailable:unschedulable"},
		"cannot heal":    {[]string{app(`"ready":2,` + cannotHeal), ready, ready}, "cannot_heal:refused"},
		"has not healed": {[]string{app(`"ready":1,` + cannotHeal), ready}, "app_degraded"},
		"cannot heal after a node": {
			[]string{node("dead"), app(`"ready":2,` + cannotHeal), ready, pod("w1", `"ready":true`)},
			"node_down cannot_heal:refused undecided",
		},
		"secret of no pod": {[]string{`app web "effective":{"replicas":0},"status":{"secret_waits":{"secret/db":{}}}`}, ""},
		"cannot run":       {[]string{`job report "status":{` + cannotHeal + `}`}, "cannot_heal:refused"},
		"pods not read":    {[]string{app(`"ready":1`)}, "app_degraded"},
		"all crash":        {[]string{app(`"ready":2`), crashing, crashing}, "app_unavailable:crash_loop"},
		"no primary":       {[]string{elected(`"lacks_primary":true,"rollout":{"phase":"complete"}`)}, "no_primary"},
		"primary":          {[]string{elected(`"history":[{"phase":"complete"}],"primary":"db-0"`)}, ""},
		"first election":   {[]string{elected(`"lacks_primary":true,` + rolling)}, ""},
		"hostile cause":    {[]string{app(""), pod("w1", `"reason":"<!channel> PRIVATE"`)}, "app_unavailable"},
		"no replicas":      {[]string{`app web "effective":{"replicas":0}`}, ""},
		"sleeping":         {[]string{`app web "status":{"desired":0,"reason":"sleeping"}`}, ""},
		"deleting":         {[]string{app("") + `,"meta":{"deleted_at":"2026-03-02T11:00:00Z"}`}, ""},
		"new pod": {
			[]string{app(`"ready":1`), ready, pod("w1", "") + `,"meta":{"created_at":"2026-03-02T11:59:00Z"}`},
			"undecided",
		},

		"lost image":           {[]string{`image web "status":{"use":"in_use"}`}, "image_lost"},
		"image of a dead node": {[]string{`image web "status":{"use":"in_use"}`, node("dead")}, "node_down image_lost"},
		"kept image":           {[]string{`image web "status":{"use":"in_use","nodes":["w1"]}`}, ""},

		"normal rollout":  {[]string{app(rolling), pod("w1", `"reason":"pulling"`)}, "undecided"},
		"failing rollout": {[]string{app(`"ready":3,` + rolling), ready, ready, crashing}, "rollout_failed:crash_loop"},
		"paused rollout":  {[]string{app(`"ready":2,"rollout":{"phase":"paused"}`)}, "rollout_failed"},
		"failed, and its pod starts again": {
			[]string{
				app(`"ready":1,"rollout":{"phase":"failed"}`),
				ready,
				pod("w1", "") + `,"meta":{"created_at":"2026-03-02T11:59:00Z"}`,
			},
			"rollout_failed",
		},
		"failed, but well": {
			[]string{app(`"ready":2,"updated":2,"replicas":2,"rollout":{"phase":"failed"}`)},
			"",
		},
		"rollback to an outdated secret": {
			[]string{app(`"ready":2,"history":[{"phase":"rolled_back","contents":{"secret/db":"new"}}]`)},
			"rolled_back",
		},
		"abort that keeps an earlier secret": {
			[]string{app(`"ready":2,"rollout":{"outdated_secrets":["db"]},` +
				`"history":[{"phase":"rolled_back","cause":{"reason":"aborted"}}]`)},
			"rolled_back:aborted",
		},
		"recent rollback": {[]string{rolledBack("11:57")}, "rolled_back"},
		"old rollback":    {[]string{rolledBack("10:30")}, ""},

		"dead node": {
			[]string{node("dead"), app(""), pod("w1", ""), pod("", `"awaits_node":true`), volume("")},
			"node_down undecided undecided",
		},
		"crash beside a dead node": {
			[]string{node("dead"), app(""), pod("w1", ""), pod("w2", `"reason":"crash_loop"`)},
			"node_down app_unavailable:crash_loop",
		},
		"node not ready":       {[]string{node("not_ready")}, "node_not_ready"},
		"node has left":        {[]string{node("left")}, ""},
		"drained and off":      {[]string{drained("")}, ""},
		"reboot has failed":    {[]string{drained(`"reboot":"a"`)}, "node_down"},
		"disk":                 {[]string{`node w1 "status":{"volumes":{"free":"900Mi"}}`}, "disk_nearly_full"},
		"dead server":          {[]string{`server s1 "status":{"role":"dead","store_used":9}`}, "server_down"},
		"server without nodes": {[]string{`server s1 "status":{"partitioned":true}`}, "server_partitioned"},
		"server": {
			[]string{`server s1 "status":{"store_used":8,"snapshots":{"error":"PRIVATE"}}`},
			"snapshot_failed store_nearly_full",
		},

		"job runs again": {
			[]string{`job j "status":{"runs":[{"phase":"running"},{"phase":"failed","message":"PRIVATE"}]}`},
			"job_failed",
		},
		"job has recovered": {[]string{`job j "status":{"runs":[{"phase":"succeeded"},{"phase":"failed"}]}`}, ""},
		"job is refused":    {[]string{`job j "status":{"refused":{"reason":"quota"}}`}, "job_stuck:quota"},

		"backup is late":    {[]string{volume(`"last_good":{"time":"2026-03-02T10:30:00Z"}`)}, ""},
		"backup is overdue": {[]string{volume(`"last_good":{"time":"2026-03-02T09:30:00Z"}`)}, "backup_overdue"},
		"backup fails": {
			[]string{volume(`"run":{"reason":"backup_failed","message":"PRIVATE"}`)},
			"backup_failed",
		},
		"driver refuses": {[]string{`volume data "status":{"reason":"driver_error"}`}, "driver_error"},
		"volume is full": {[]string{`volume data "status":{"data":{"inodes_percent":93}}`}, "volume_full"},

		"first order": {[]string{`route r "status":{"reason":"issuing","issuance":{"reason":"issuing"}}`}, ""},
		"next order": {
			[]string{`route r "status":{"reason":"issuing","issuance":{"reason":"issuing","failures":1}}`},
			"certificate_not_issued:issuing",
		},
		"certificate expires": {
			[]string{`route r "status":{"certificate":{"issuer":"secret","not_after":"2026-03-09T00:00:00Z"}}`},
			"certificate_expiring",
		},
		"route of a failing app": {[]string{`route r "status":{"reason":"pods_not_ready"}`}, ""},
		"route whose requests fail": {
			[]string{`route r "status":{"failure":{"since":"2026-03-01T00:00:00Z"}}`},
			"route_failing:requests_failed",
		},
		"route of an app that is still starting": {
			[]string{`route r "status":{"reason":"pods_not_ready","failure":{"since":"2026-03-01T00:00:00Z","app":"web","reason":"no_ready_pods"}}`},
			"route_failing:requests_failed",
		},
		"new pod of a complete rollout fails its check": {
			[]string{
				app(`"ready":1,"rollout":{"phase":"complete","ended_at":"2026-03-02T11:59:30Z"}`),
				pod("w1", `"ready":true`),
				`pod p "meta":{"created_at":"2026-03-02T11:59:00Z"},"spec":{"app":"web","node":"w1"},"status":{"reason":"unhealthy"}`,
				`route r "status":{"reason":"pods_not_ready","failure":{"since":"2026-03-01T00:00:00Z","app":"web","reason":"no_ready_pods"}}`,
			},
			"app_degraded:unhealthy",
		},
		"route without service": {
			[]string{`route r "effective":{"service":"web"}`},
			"route_failing:service_missing",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var objects []api.Any
			for _, text := range test.objects {
				objects = append(objects, parseProblemObject(t, text))
			}

			report := newCluster(problemTime, objects...).Report()

			var got []string
			for _, p := range append(report.SelectProblems(func(api.Ref) bool { return true }), report.Rollbacks...) {
				got = append(got, strings.TrimSuffix(fmt.Sprint(p.Reason, ":", p.RootCause), ":"))

				if strings.Contains(p.Message, "PRIVATE") {
					t.Errorf("message %q quotes the status", p.Message)
				}
			}

			checkViewsAgree(t, objects)

			got = append(got, slices.Repeat([]string{"undecided"}, len(report.Undecided))...)
			if strings.Join(got, " ") != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestDeadServerSaysWhatTheQuorumTolerates(t *testing.T) {
	for roles, want := range map[string]string{
		"dead leader voter":             "is down. The quorum tolerates no further failure",
		"dead leader voter learner":     "is down. The quorum tolerates no further failure",
		"dead leader voter voter voter": "is down. The quorum tolerates the failure of 1 more",
	} {
		var objects []api.Any
		for i, role := range strings.Fields(roles) {
			server := &api.Server{
				Meta:   api.Meta{Name: fmt.Sprint("s", i)},
				Spec:   api.ServerSpec{Peer: "peer"},
				Status: api.ServerStatus{Role: api.ServerRole(role)},
			}
			objects = append(objects, server)
		}

		if got := findProblem(time.Now(), objects...).Message; got != want {
			t.Errorf("%s: got %q, want %q", roles, got, want)
		}
	}
}

func TestPassiveClusterMissesNoBackups(t *testing.T) {
	volume := parseProblemObject(t,
		`volume v "effective":{"backup":{"schedule":"@hourly"}},"status":{"data":{"size":"1Gi"}}`)

	cluster := newCluster(problemTime, volume)
	cluster.IsPassive = true

	got := listProblems(cluster)
	if len(got) != 1 || got[0].Reason != api.ReasonClusterPassive {
		t.Errorf("got %+v, want only that the cluster is passive", got)
	}
}

func TestFailedJobQuotesItsLog(t *testing.T) {
	job := parseProblemObject(t, `job j "status":{"runs":[{"name":"j-1","phase":"failed","cause":{"pod":"j-1-a",`+
		`"reason":"exited","message":"exit 1","log":["Error: no table","    at main (app.js:1:2)","Node.js v20"]}}]}`)

	got := EvidenceLines(findProblem(problemTime, job))
	want := []string{
		"Pod j-1-a: exit 1",
		"| Error: no table",
		"|     at main (app.js:1:2)",
		"| Node.js v20",
		"Fix: Read the log of the program: clusterd logs pod/j-1-a -n shop",
	}

	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// BenchmarkListProblems has 10,000 pods of 1,000 apps.
func BenchmarkListProblems(b *testing.B) {
	var objects []api.Any

	for i := range 1000 {
		app := &api.App{Meta: api.Meta{Namespace: "shop", Name: fmt.Sprint("app-", i)}}
		app.Status = api.AppStatus{Desired: 10, Ready: 10}
		objects = append(objects, app)

		for range 10 {
			pod := &api.Pod{Meta: api.Meta{Namespace: "shop"}, Status: api.PodStatus{Ready: true}}
			pod.Spec.App = app.Meta.Name
			objects = append(objects, pod)
		}
	}

	cluster := newCluster(problemTime, objects...)

	for b.Loop() {
		cluster.Report()
	}
}

func TestRoutesWithoutAnEdgeAreAProblem(t *testing.T) {
	const tainted = `node w1 "spec":{"taints":{"dedicated":"x:no_schedule"}}`

	for name, test := range map[string]struct {
		objects []string
		want    bool
	}{
		"no edge":  {[]string{tainted, "route web "}, true},
		"one edge": {[]string{tainted, "node w2 ", "route web "}, false},
		"no route": {[]string{tainted}, false},
		"no node":  {[]string{"route web "}, false},
	} {
		var objects []api.Any
		for _, text := range test.objects {
			objects = append(objects, parseProblemObject(t, text))
		}

		problems := listProblems(newCluster(problemTime, objects...))
		if slices.ContainsFunc(
			problems,
			func(p api.Finding) bool { return p.Reason == api.ReasonEdgeDown },
		) != test.want {
			t.Errorf("%s: got %+v, want edge_down: %v", name, problems, test.want)
		}
	}
}
