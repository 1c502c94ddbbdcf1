package provider

import (
	"cmp"
	"flag"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/tools/txtar"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// TestExplain compares the errors of failed rollouts with a golden file.
func TestExplain(t *testing.T) {
	app := func(image string, generation int64) *api.App {
		return &api.App{
			Kind:      "App",
			Meta:      api.Meta{Namespace: "shop", Name: "web", Generation: generation},
			Spec:      api.AppSpec{PodTemplate: api.PodTemplate{Container: api.Container{Image: image}}},
			Effective: api.AppSpec{Replicas: new(3)},
			Status:    api.AppStatus{Ready: 3, Updated: 1},
		}
	}

	crash := &api.Cause{
		Reason:    "crash_loop",
		Message:   "main exited with code 137 after 2s, 3 times in a row",
		Pod:       "web-abc123-0",
		Node:      "w2",
		Container: "main",
		ExitCode:  new(137),
		OOM:       true,
		Log:       []string{"listening on :80", "panic: missing DATABASE_URL"},
	}
	sidecar := &api.Cause{
		Reason:    "cannot_start",
		Message:   "log cannot start: no such program: /bin/v",
		Pod:       "web-abc123-1",
		Node:      "w1",
		Container: "log",
	}
	nowhere := &api.Cause{
		Reason:  "unschedulable",
		Message: "no node fits web-abc123-0: 2 have less than 4 cores free, 1 is cordoned",
	}
	unclaimed := &api.Cause{
		Reason:        "unschedulable",
		Message:       "volume data is unavailable: to use it, run clusterd volume adopt data",
		VolumeProblem: api.ReasonDataUnclaimed,
	}
	back := func(image string, phase api.RolloutPhase) *api.App {
		a := app(image, 3)
		a.Status.Rollout = api.Rollout{Generation: 3, Phase: phase, RollbackOf: 2, Reason: api.RollbackReason(2)}

		return a
	}

	protected := app("nginx:crash", 1)
	protected.Spec.DeletionProtection = new(true)
	golden := &txtar.Archive{}
	for _, test := range []struct {
		name string
		app  *api.App
		r    *api.Rollout
	}{
		{
			"rolled back",
			back("nginx:1.28", api.RolloutComplete),
			&api.Rollout{Generation: 2, Phase: api.RolloutRolledBack, Image: "nginx:crash", Cause: crash},
		},
		{
			"being rolled back",
			back("nginx:1.28", api.RolloutInProgress),
			&api.Rollout{Generation: 2, Phase: api.RolloutRolledBack, Image: "nginx:crash", Cause: crash},
		},
		{
			"rolled back, same image",
			back("nginx:1.28", api.RolloutComplete),
			&api.Rollout{Generation: 2, Phase: api.RolloutRolledBack, Image: "nginx:1.28", Cause: sidecar},
		},
		{
			"first rollout",
			app("nginx:crash", 1),
			&api.Rollout{Generation: 1, Phase: api.RolloutFailed, Image: "nginx:crash", Cause: crash},
		},
		{
			"first rollout of a protected app",
			protected,
			&api.Rollout{Generation: 1, Phase: api.RolloutFailed, Image: "nginx:crash", Cause: crash},
		},
		{
			"nothing to roll back to",
			app("nginx:2", 2),
			&api.Rollout{Generation: 2, Phase: api.RolloutFailed, Image: "nginx:2", Cause: nowhere},
		},
		{
			"volume waits for its data",
			app("nginx:2", 2),
			&api.Rollout{Generation: 2, Phase: api.RolloutFailed, Image: "nginx:2", Cause: unclaimed},
		},
		{"paused", app("nginx:2", 2), &api.Rollout{Generation: 2, Phase: api.RolloutPaused, Image: "nginx:2"}},
	} {
		f := explainRollout(test.app, test.r)
		text := fmt.Sprintf("Error: %s\n\n%s\n\nstate: %s\n",
			f.summary, f.formatDetail(), map[bool]string{true: "prior", false: "new"}[f.outcome == follow.RolledBack])
		golden.Files = append(golden.Files, txtar.File{Name: test.name, Data: []byte(text)})
	}

	const file = "testdata/explain.txtar"
	got := txtar.Format(golden)
	if *update {
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	if want, err := os.ReadFile(file); err != nil || string(want) != string(got) {
		t.Errorf("%s differs (%v); run the test with -update to rewrite it; got\n%s", file, err, got)
	}
}

// TestRolloutProblem checks that a plan warns of an incomplete rollout although the cluster has the
// declared configuration.
func TestRolloutProblem(t *testing.T) {
	app := func(observed int64, phase api.RolloutPhase) *api.App {
		return &api.App{
			Meta:      api.Meta{Namespace: "shop", Name: "web", Generation: 2},
			Spec:      api.AppSpec{PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:2"}}},
			Effective: api.AppSpec{Replicas: new(3)},
			Status: api.AppStatus{
				ObservedGeneration: observed,
				Ready:              1,
				Rollout:            api.Rollout{Generation: observed, Phase: phase},
			},
		}
	}

	earlier := map[string]string{"config/web": "a"}
	later := map[string]string{"config/web": "b"}
	back := func(declared map[string]string) *api.App {
		a := app(2, api.RolloutComplete)
		a.Status.History = []api.Rollout{
			{
				Generation:   2,
				Phase:        api.RolloutRolledBack,
				Reason:       "change of config/web",
				Cause:        &api.Cause{},
				Contents:     later,
				ContentsHash: api.HashContents(later, time.Time{}),
			},
		}
		a.Status.Rollout.RollbackOf = 2
		a.Status.Rollout.Reason = api.RollbackReason(2)
		a.Status.Rollout.Contents = earlier
		a.Status.Rollout.ContentsHash = api.HashContents(declared, time.Time{})

		return a
	}

	unrouted := app(2, api.RolloutComplete)
	unrouted.Status.Unrouted = true

	withoutPods := func(replicas int) *api.App {
		a := app(2, api.RolloutComplete)
		a.Effective.Replicas = &replicas
		a.Status.Ready = 0

		return a
	}

	for name, test := range map[string]struct {
		app  *api.App
		want string
	}{
		"down":              {withoutPods(3), "App shop/web has no ready pod"},
		"stopped":           {withoutPods(0), ""},
		"no route":          {unrouted, "No route leads to app web"},
		"contents restored": {back(earlier), ""},
		"contents unchanged": {
			back(later),
			"App shop/web: rollout after a change of config/web failed and was rolled back",
		},
		"paused":              {app(2, api.RolloutPaused), "App shop/web: rollout of nginx:2 failed and is paused"},
		"failed":              {app(2, api.RolloutFailed), "App shop/web: rollout of nginx:2 failed"},
		"complete":            {app(2, api.RolloutComplete), ""},
		"in progress":         {app(2, api.RolloutInProgress), "App shop/web: the rollout is still in progress"},
		"earlier generation":  {app(1, api.RolloutPaused), "App shop/web: the rollout is still in progress"},
		"being rolled back":   {app(2, api.RolloutRolledBack), ""},
		"not observed so far": {app(0, ""), "App shop/web: the rollout is still in progress"},
	} {
		t.Run(name, func(t *testing.T) {
			got := ""
			if f := findRolloutProblem(test.app); f != nil {
				got = f.summary
			}

			if got != test.want {
				t.Errorf("the problem is %q, want %q", got, test.want)
			}
		})
	}
}

// TestRunProblem checks which jobs are unfinished in a plan, so that resources that depend on them
// wait.
func TestRunProblem(t *testing.T) {
	job := func(phase api.RunPhase, spec api.JobSpec) *api.Job {
		j := &api.Job{Meta: api.Meta{Namespace: "shop", Name: "migrate", Generation: 1}, Spec: spec}
		j.Status.ObservedGeneration = 1
		if phase != "" {
			j.Status.Runs = []api.Run{{Name: "migrate-1", Phase: phase}}
		}

		return j
	}

	nightly := api.JobSpec{Schedule: "0 0 * * *"}
	suspended := api.JobSpec{Suspend: new(true)}

	lacksKey := job("", nightly)
	lacksKey.Status.Missing = &api.Cause{Message: "secret db has no key url"}

	for name, test := range map[string]struct {
		job        *api.Job
		warns      bool
		unfinished bool
	}{
		"succeeded":           {job(api.RunSucceeded, api.JobSpec{}), false, false},
		"failed":              {job(api.RunFailed, api.JobSpec{}), true, true},
		"running":             {job(api.RunRunning, api.JobSpec{}), true, true},
		"not started":         {job("", api.JobSpec{}), true, true},
		"scheduled, failed":   {job(api.RunFailed, nightly), true, false},
		"scheduled, running":  {job(api.RunRunning, nightly), false, false},
		"scheduled, replaced": {job(api.RunCancelled, nightly), false, false},
		"scheduled, no key":   {lacksKey, true, false},
		"suspended":           {job("", suspended), false, false},
		"suspended, failed":   {job(api.RunFailed, suspended), true, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := findRunProblem(test.job)
			if (f != nil) != test.warns || (f != nil && f.isWarning() == test.unfinished) {
				t.Errorf("the problem is %+v, want a problem: %v, unfinished: %v", f, test.warns, test.unfinished)
			}
		})
	}
}

// TestVolumeProblem checks that a plan without changes warns of a volume that is not as declared.
func TestVolumeProblem(t *testing.T) {
	volume := func(phase api.VolumePhase, message string) *api.Volume {
		v := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "db"}, Effective: api.VolumeSpec{Size: "2Gi"}}
		v.Status = api.VolumeStatus{
			Phase:   phase,
			Message: "node w1 is dead",
			Data:    api.VolumeData{Size: "1Gi", Message: message},
		}
		if message != "" {
			v.Status.Data.Reason = api.ReasonNodeError
		}

		return v
	}

	for want, v := range map[string]*api.Volume{
		"":                             volume(api.VolumeBound, ""), // the node has not processed it yet
		"Volume shop/db has not grown": volume(api.VolumeBound, "the disk is full"),
		"Volume shop/db: its data is not available": volume(api.VolumeLost, ""),
	} {
		t.Run(cmp.Or(want, "no problem"), func(t *testing.T) {
			got := ""
			if f := findVolumeProblem(v); f != nil {
				got = f.summary
			}

			if got != want {
				t.Errorf("the problem is %q, want %q", got, want)
			}
		})
	}
}

// TestObjectCache checks that many reads need few requests, and that reads of written or unlisted objects
// bypass the list.
func TestObjectCache(t *testing.T) {
	var lists, gets atomic.Int64
	c := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch name, single := strings.CutPrefix(r.URL.Path, "/v1/namespaces/shop/services/"); {
		case !single:
			lists.Add(1)
			fmt.Fprint(w, `{"items":[`)

			for i := range 100 {
				fmt.Fprintf(w, `%s{"meta":{"name":"svc-%d","namespace":"shop"}}`, []string{"", ","}[min(i, 1)], i)
			}

			fmt.Fprint(w, `],"revision":7}`)
		case name == "late":
			gets.Add(1)
			fmt.Fprint(w, `{"meta":{"name":"late","namespace":"shop"}}`)
		case strings.HasPrefix(name, "svc-"):
			gets.Add(1)
			fmt.Fprintf(w, `{"meta":{"name":%q,"namespace":"shop","generation":2}}`, name)
		default:
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, `{"status":404,"detail":"not found"}`)
		}
	}))

	run := &cluster{client: c}
	var all sync.WaitGroup
	for i := range 100 {
		all.Go(func() {
			o, err := getCache(run, api.Services, "shop").get(t.Context(), fmt.Sprintf("svc-%d", i))
			if err != nil || o.Meta.Name != fmt.Sprintf("svc-%d", i) {
				t.Errorf("read svc-%d: got %v, %v, want that service", i, o, err)
			}
		})
	}

	all.Wait()

	if lists.Load() != 1 || gets.Load() != readsBeforeList {
		t.Errorf("100 reads needed %d lists and %d gets, want 1 and %d", lists.Load(), gets.Load(), readsBeforeList)
	}

	s := getCache(run, api.Services, "shop")
	s.invalidate("svc-5")

	if o, err := s.get(t.Context(), "svc-5"); err != nil || o.Meta.Generation != 2 {
		t.Errorf("a read after a write returned %v %v, want generation 2", o, err)
	}

	if o, err := s.get(t.Context(), "late"); err != nil || o.Meta.Name != "late" {
		t.Errorf("a read of an object that is not in the list returned %v, %v, want service late", o, err)
	}

	if _, err := s.get(t.Context(), "nobody"); !api.Is(err, api.NotFound) {
		t.Errorf("a read of an object that does not exist returned %v, want not found", err)
	}
}

// TestObjectCacheWithoutList checks that objects are read one by one if the list fails.
func TestObjectCacheWithoutList(t *testing.T) {
	c := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/services") {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, `{"status":403,"detail":"no lists"}`)

			return
		}

		fmt.Fprint(w, `{"meta":{"name":"web","namespace":"shop"}}`)
	}))

	s := getCache(&cluster{client: c}, api.Services, "shop")
	for range 6 {
		if _, err := s.get(t.Context(), "web"); err != nil {
			t.Errorf("read service web: %v", err)
		}
	}
}
