package route

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestComputeFailure(t *testing.T) {
	now := time.Unix(10_000, 0)
	ago := func(seconds int) time.Time { return now.Add(-time.Duration(seconds) * time.Second) }

	// failures returns one failed request for each age from newest up to a minute.
	failures := func(newest int, reason api.Reason) api.Responses {
		r := api.Responses{LastFailure: api.FailedRequest{Method: "GET", Path: "/", Reason: reason}}
		for age := newest; age < 60; age++ {
			r.Seconds = append(r.Seconds, api.ResponseCount{Age: age, Requests: 1, Failed: 1, FailedPaths: 0b111})
		}

		return r
	}

	failing := api.RouteFailures{Since: ago(30)}

	repaired := failures(7, "")
	repaired.Seconds = append([]api.ResponseCount{{Age: 1, Requests: 1}}, repaired.Seconds...)

	for name, c := range map[string]struct {
		status                api.RouteStatus
		createdAt, releasedAt time.Time
		responses             api.Responses
		want                  bool
	}{
		"fails":                    {responses: failures(0, ""), want: true},
		"an earlier route failed":  {createdAt: ago(5), responses: failures(6, "")},
		"no more visitors":         {status: api.RouteStatus{Failure: failing}, want: true},
		"no replicas":              {status: api.RouteStatus{Failure: failing, Reason: api.ReasonNoReplicas}, responses: failures(0, api.ReasonNoReadyPods)},
		"no ready pod":             {status: api.RouteStatus{Reason: api.ReasonPodsNotReady}, responses: failures(0, api.ReasonNoReadyPods), want: true},
		"has pods again":           {status: api.RouteStatus{Failure: failing}, responses: failures(1, api.ReasonNoReadyPods)},
		"repaired by a release":    {status: api.RouteStatus{Failure: failing}, releasedAt: ago(6), responses: repaired},
		"quiet for minutes":        {status: api.RouteStatus{Failure: api.RouteFailures{Since: ago(300)}}, releasedAt: ago(180)},
		"stays repaired":           {releasedAt: ago(8), responses: failures(9, "")},
		"no visitor yet":           {status: api.RouteStatus{Failure: failing}, releasedAt: ago(20), responses: failures(21, ""), want: true},
		"the release did not help": {status: api.RouteStatus{Failure: failing}, releasedAt: ago(6), responses: failures(0, ""), want: true},
	} {
		t.Run(name, func(t *testing.T) {
			route := &api.Route{Meta: api.Meta{CreatedAt: c.createdAt}, Status: c.status}
			app := &api.App{Status: api.AppStatus{Rollout: api.Rollout{EndedAt: c.releasedAt}}}

			if got := computeFailure(route, "", app, c.responses, now); got.Since.IsZero() == c.want {
				t.Errorf("got %+v, want a failure: %t", got, c.want)
			}
		})
	}
}

func TestPartialFailureBlamesOnlyRolloutThatBeganIt(t *testing.T) {
	now := time.Unix(10_000, 0)
	app := &api.App{Status: api.AppStatus{Rollout: api.Rollout{
		Generation: 2,
		Phase:      api.RolloutComplete,
		Checks:     &api.RolloutChecks{},
		StartedAt:  now.Add(-100 * time.Second),
		EndedAt:    now.Add(-90 * time.Second),
	}}}

	for failsFor, want := range map[int]int64{90: 2, 180: 0} {
		responses := api.Responses{LastFailure: api.FailedRequest{Method: "GET", Path: "/reset/secret", Status: 500}}

		for age := range api.ResponseSeconds {
			count := api.ResponseCount{Age: age, Requests: 3}
			if age < failsFor {
				count.Failed, count.Unprovoked = 1, 1
			}

			responses.Seconds = append(responses.Seconds, count)
		}

		got := computeFailure(&api.Route{}, "web", app, responses, now)
		if !got.Partial || got.Generation != want || strings.Contains(got.Message, "secret") {
			t.Errorf(
				"errors for %d s: got %+v, want a partial failure of generation %d without a path",
				failsFor,
				got,
				want,
			)
		}

		const window = "90 of 270 requests had failed when this was noticed"
		if !strings.HasPrefix(got.Message, window) {
			t.Errorf("got %q, want %q", got.Message, window)
		}
	}
}

func TestOutageDoesNotBlameRolloutThatHasServedWell(t *testing.T) {
	now := time.Unix(10_000, 0)
	app := &api.App{Status: api.AppStatus{Rollout: api.Rollout{
		Generation: 2,
		Phase:      api.RolloutComplete,
		Checks:     &api.RolloutChecks{},
		EndedAt:    now.Add(-90 * time.Second),
	}}}

	for failsFor, want := range map[int]int64{90: 2, 80: 2, 60: 0} {
		responses := api.Responses{LastFailure: api.FailedRequest{Method: "GET", Path: "/", Status: 500}}

		for age := range api.ResponseSeconds {
			count := api.ResponseCount{Age: age, Requests: 1}
			if age < failsFor {
				count.Failed, count.FailedPaths = 1, 0b111
			}

			responses.Seconds = append(responses.Seconds, count)
		}

		got := computeFailure(&api.Route{}, "web", app, responses, now)
		if got.Since.IsZero() || got.Partial || got.Generation != want {
			t.Errorf("errors for %d s: got %+v, want an outage of generation %d", failsFor, got, want)
		}
	}
}

func TestFailuresBelongToTheAppsOfSharedRoute(t *testing.T) {
	now := time.Unix(10_000, 0)
	since := now.Add(-5 * time.Minute)

	// requests returns those of an app between two ages.
	requests := func(app string, newest, oldest, perSecond, failed int) api.Responses {
		r := api.Responses{App: app, LastFailure: api.FailedRequest{Method: "GET", Status: 500, App: app}}
		for age := newest; age < oldest; age++ {
			r.Seconds = append(r.Seconds,
				api.ResponseCount{Age: age, Requests: perSecond, Failed: failed, Unprovoked: failed})
		}

		return r
	}
	failing := func(app string) api.Responses { return requests(app, 0, 180, 9, 3) }
	healthy := func(app string) api.Responses { return requests(app, 0, 180, 100, 0) }
	stored := func(app string, others ...api.RouteFailure) api.RouteFailures {
		return api.RouteFailures{Since: since, App: app, Partial: true, Others: others}
	}

	repaired := requests("cart", 0, 60, 9, 0)
	repaired.Seconds = append(repaired.Seconds, requests("cart", 60, 180, 9, 3).Seconds...)

	ofOldEdge := failing("pay")
	ofOldEdge.App = ""

	var writes []api.ObjectWrite

	for _, name := range []string{"cart", "pay", "idle"} {
		service := &api.Service{Meta: api.Meta{Namespace: "shop", Name: name}, Spec: api.ServiceSpec{App: name}}
		writes = append(writes, api.ObjectWrite{Ref: api.Services.Ref("shop", name), Object: service})
	}

	snap, _ := reconcile.NewSnapshot().Apply(api.ChangeSet{Writes: writes})

	type items = []api.Responses

	for name, c := range map[string]struct {
		stored api.RouteFailures
		items  items
		want   []string
	}{
		"both fail":                   {items: items{failing("pay"), failing("cart")}, want: []string{"cart", "pay"}},
		"one is repaired":             {stored("cart", stored("pay").RouteFailure), items{repaired, failing("pay")}, []string{"pay"}},
		"a second one fails":          {stored("pay"), items{failing("cart"), failing("pay")}, []string{"cart", "pay"}},
		"beside a busy app":           {items: items{healthy("cart"), failing("pay")}, want: []string{"pay"}},
		"only the other has visits":   {stored("pay"), items{healthy("cart")}, []string{"pay"}},
		"the route has left the app":  {stored("gone"), items{failing("gone")}, nil},
		"the app has the weight 0":    {stored("idle"), items{failing("idle")}, nil},
		"an edge of an earlier build": {items: items{ofOldEdge}, want: []string{"pay"}},
		"no app is to blame":          {items: items{failing(""), failing("pay")}, want: []string{"", "pay"}},
		"requests reach an app again": {
			stored(""), items{requests("", 60, 180, 9, 9), requests("cart", 0, 60, 9, 0)}, nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			route := &api.Route{Meta: api.Meta{Namespace: "shop"}, Status: api.RouteStatus{Failure: c.stored}}
			route.Effective.Paths = map[string]api.RoutePath{
				"/cart": {Service: "cart"},
				"/pay":  {Services: map[string]int{"pay": 1, "idle": 0}},
			}

			var got []string

			for _, f := range computeFailures(snap, route, c.items, now) {
				got = append(got, f.App)

				isSameApp := func(old api.RouteFailure) bool { return old.App == f.App }
				if isOld := slices.ContainsFunc(route.Status.ListFailures(), isSameApp); f.Since.Equal(since) != isOld {
					t.Errorf("got %+v, want the stored start: %t", f, isOld)
				}
			}

			if !slices.Equal(got, c.want) {
				t.Errorf("got failures of %q, want %q", got, c.want)
			}
		})
	}
}

func TestAppWithoutReplicasIsNotBlamedBesideOneWithoutPods(t *testing.T) {
	now := time.Now()
	route := &api.Route{Status: api.RouteStatus{Reason: api.ReasonPodsNotReady}}
	route.Status.Failure = api.RouteFailures{Since: now, App: "web", Reason: api.ReasonNoReadyPods}

	for replicas, want := range []bool{false, true} {
		app := &api.App{Effective: api.AppSpec{Replicas: &replicas}}

		if got := computeFailure(route, "web", app, api.Responses{}, now); got.Since.IsZero() == want {
			t.Errorf("with %d replicas: got %+v, want a failure: %t", replicas, got, want)
		}
	}
}
