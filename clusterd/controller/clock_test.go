package controller

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// The tests in this file set the clock of the process, so they cannot be parallel.

// eachClockStep runs a subtest for each wrong clock. step returns by how much it is wrong.
func eachClockStep(t *testing.T, test func(t *testing.T, step func() time.Duration)) {
	for name, step := range map[string]func() time.Duration{
		"a year ahead":   func() time.Duration { return 365 * 24 * time.Hour },
		"an hour behind": func() time.Duration { return -time.Hour },
		"1970":           func() time.Duration { return time.Until(time.Unix(10, 0)) },
	} {
		t.Run(name, func(t *testing.T) {
			defer clock.SetOffset(0)

			test(t, step)
		})
	}
}

// The frozen cluster has an object of every kind.
func TestWrongClockDeletesNothing(t *testing.T) {
	testkit.SkipIfShort(t, "it simulates many minutes of a whole cluster")
	skipIfRacing(t)

	eachClockStep(t, func(t *testing.T, step func() time.Duration) {
		a := frozen.Of(t, "7277ece2")

		synctest.Test(t, func(t *testing.T) {
			a.SleepUntilSaved(t)

			tc, startControllers := openFrozenCluster(t, a)
			startControllers()

			// The archive has neither a token that lasts for months, nor a change.
			token := &api.Token{Meta: api.Meta{Name: "deployer-0123abcd"}}
			token.Spec = api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: strings.Repeat("ab", 32)}
			token.Spec.ExpiresAt = api.Now().Add(90 * 24 * time.Hour)

			if _, err := client.Of(tc.client, api.Tokens).Create(tc.ctx, token); err != nil {
				t.Fatal(err)
			}

			time.Sleep(3 * time.Minute)

			before := tc.listLasting()

			clock.SetOffset(step())
			time.Sleep(11 * time.Minute) // each periodic cleanup runs
			clock.SetOffset(0)
			time.Sleep(time.Minute)

			after := tc.listLasting()
			for _, name := range before {
				if !slices.Contains(after, name) {
					t.Errorf("%s is gone", name)
				}
			}
		})
	})
}

func TestFastClockSparesAnExpiringNamespace(t *testing.T) {
	defer clock.SetOffset(0)

	runCluster(t, 0, nil, func(tc *testCluster) {
		namespaces := client.Of(tc.client, api.Namespaces)

		ending := &api.Namespace{Meta: api.Meta{Name: "ending"}, Spec: api.NamespaceSpec{ExpiresAfter: "24m"}}
		if _, err := namespaces.Create(tc.ctx, ending); err != nil {
			t.Fatal(err)
		}

		time.Sleep(22 * time.Minute) // the leader has warned for long enough
		clock.SetOffset(time.Hour)
		time.Sleep(90 * time.Second)

		if ns, err := namespaces.Get(tc.ctx, "", "ending"); err != nil || ns.Meta.IsDeleting() {
			t.Fatalf("got %+v (%v), want the namespace to outlast the fast clock", ns, err)
		}

		clock.SetOffset(0)
		time.Sleep(5 * time.Minute)

		if _, err := namespaces.Get(tc.ctx, "", "ending"); !api.Is(err, api.NotFound) {
			t.Errorf("got the error %v, want the namespace to be deleted after its expiry", err)
		}
	})
}

// listLasting returns the identities of all objects and changes, except the pods of jobs, which come and go. It
// requires an object of each kind.
func (tc *testCluster) listLasting() (names []string) {
	for _, kind := range api.Kinds {
		var list struct {
			Items []struct {
				Meta api.Meta
				Spec struct{ Job string }
			}
		}

		tc.getJSON(client.Path(kind.Info(), "", ""), &list)

		if len(list.Items) == 0 {
			tc.t.Errorf("got no %s, want an object of every kind", kind.Info().Plural)
		}

		for _, o := range list.Items {
			if o.Spec.Job == "" {
				names = append(names, fmt.Sprintf("%s %s (%s)", kind.Info().Name, o.Meta.FormatID(), o.Meta.UID))
			}
		}
	}

	var changes struct{ Items []api.RecordedChange }

	tc.getJSON("/v1/changes", &changes)

	for _, c := range changes.Items {
		names = append(names, fmt.Sprint("change of ", c.Object, " at ", c.At))
	}

	return names
}

func (tc *testCluster) getJSON(path string, out any) {
	tc.t.Helper()

	var body json.RawMessage
	if err := tc.client.Call(tc.ctx, http.MethodGet, path, nil, nil, &body); err != nil {
		tc.t.Fatal(err)
	}

	if err := json.Unmarshal(body, out); err != nil {
		tc.t.Fatal(err)
	}
}

func TestEverythingWorksAfterAWrongClock(t *testing.T) {
	testkit.SkipIfShort(t, "it simulates many minutes of a whole cluster")
	skipIfRacing(t)

	for _, whose := range []string{"server", "node"} {
		t.Run(whose, func(t *testing.T) {
			eachClockStep(t, func(t *testing.T, step func() time.Duration) {
				runCluster(t, 0, nil, func(tc *testCluster) {
					node := tc.startNode("w1", 1)
					defer node.kill()

					offset := step()
					setWrong := func() { clock.SetOffset(offset) }
					correct := func() { clock.SetOffset(0) }

					if whose == "node" {
						setWrong = func() { node.Runtime.StepClock(offset) }
						correct = func() { node.Runtime.StepClock(-offset) }
					}

					before := 2 * time.Minute
					if whose == "server" && offset == -time.Hour {
						before += time.Hour // so that the clock repeats times that have run
					}

					checkRecovery(tc, node, before, setWrong, correct)
				})
			})
		})
	}
}

// checkRecovery leaves records of a wrong clock in an app, a job and a route, and checks that none delays anything.
// The clock is right for the time before.
func checkRecovery(tc *testCluster, node *simulatedNode, before time.Duration, setWrong, correct func()) {
	const (
		web  = `{"image":"nginx:%d","replicas":2,"cpu":"10m","memory":"16Mi","ports":{"http":"80"},"health":{"tcp":true}}`
		tick = `{"image":"exit-0-after-1s","schedule":"* * * * *","keep":1,"cpu":"10m","memory":"16Mi"}`
	)

	t := tc.t
	countRuns := tc.countRunsByName()

	crashAll := func() {
		containers, _ := node.Runtime.List(tc.ctx)
		for _, c := range containers {
			node.Runtime.Crash(c.ID, 1)
		}
	}

	tc.completeApp("web", fmt.Sprintf(web, 1))
	tc.putSpec(api.Services.Info(), "web", `{"app":"web","ports":{"http":{"port":80}}}`)
	tc.putSpec(api.Routes.Info(), "web", `{"hosts":["shop.test"],"service":"web"}`)
	tc.applyJob("tick", tick)
	time.Sleep(before)

	// Its next time comes after the correction, and is the first one that a fast clock skips.
	due := api.Now().Add(10 * time.Minute).Truncate(time.Minute)
	tc.applyJob("daily", strings.Replace(tick, "* * * * *", due.Format("4 15 * * *"), 1))

	setWrong()
	time.Sleep(time.Minute)
	tc.completeApp("web", fmt.Sprintf(web, 2))
	tc.applyJob("later", tick)
	time.Sleep(3 * time.Minute)

	// The containers start again just before the correction, and a release begins.
	crashAll()
	time.Sleep(10 * time.Second)

	generation := tc.applyApp("web", fmt.Sprintf(web, 3))
	time.Sleep(time.Second)

	correct()

	correctedAt := api.Now()

	time.Sleep(time.Minute + 5*time.Second)

	tc.requirePhase(tc.waitForRollout("web", generation, 0), api.RolloutComplete)
	tc.requireNoProblems()

	for _, name := range []string{"tick", "later"} {
		if at := tc.getJob(name).Status.LastSuccess; at.Before(correctedAt) || at.After(api.Now()) {
			t.Errorf("job %s has last succeeded at %s, want a run since %s", name, at, correctedAt)
		}
	}

	time.Sleep(time.Until(due) + 30*time.Second)

	if at := tc.getJob("daily").Status.LastSuccess; at.Before(due) || at.After(api.Now()) {
		t.Errorf("the daily job has last succeeded at %s, want its run of %s", at, due)
	}

	for run, n := range countRuns() {
		if n > 1 {
			t.Errorf("%s has run %d times", run, n)
		}
	}

	route, err := client.Of(tc.client, api.Routes).Get(tc.ctx, tc.ns, "web")
	if err != nil {
		t.Fatal(err)
	}

	record, err := tc.server.Vault(0).ReadRecord(tc.ctx, tc.ns, route.Status.Certificate.ID)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := routecert.Check(record.Pair, route.Effective.Hosts, api.Now()); err != nil {
		t.Errorf("visitors refuse the certificate: %v", err)
	}
}

// countRunsByName counts how often each pod of a job is created, until the returned function is called.
func (tc *testCluster) countRunsByName() func() map[string]int {
	var mu sync.Mutex

	counts := map[string]int{}
	isSeen := map[string]bool{}

	go func() {
		for ev, err := range client.Watch(tc.ctx, client.Of(tc.client, api.Pods), tc.ns, nil, 0) {
			if err != nil {
				return
			}

			mu.Lock()
			if pod := ev.Object; ev.Type == api.EventPut && pod.Spec.Job != "" && !isSeen[pod.Meta.UID] {
				isSeen[pod.Meta.UID] = true
				counts[pod.Meta.Name]++
			}

			mu.Unlock()
		}
	}()

	return func() map[string]int {
		mu.Lock()
		defer mu.Unlock()

		return maps.Clone(counts)
	}
}
