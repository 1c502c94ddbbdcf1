package controller

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// faults is a proxy between the controllers and the API that injects failures of networks and servers.
// A zero field injects none.
type faults struct {
	next      http.Handler
	delay     time.Duration // longest delay of a watch event
	cutEvery  int           // watch events after which a watch ends
	forgets   bool          // some watches cannot continue, and have to list again
	loseEvery int           // writes after which the answer to one is lost
	killEvery int           // writes after which the leader is killed
	killAt    int           // number of the write after which the leader is killed

	mu     sync.Mutex
	rng    *rand.Rand
	writes int
	deaths chan struct{} // receives a value when the leader is killed
}

func (s *faults) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet {
		if r.URL.Query().Get("watch") == "" {
			s.next.ServeHTTP(w, r)
			return
		}

		s.mu.Lock()
		gone := s.forgets && s.rng.IntN(3) == 0
		s.mu.Unlock()

		if gone {
			http.Error(w, `{"status":410,"detail":"no longer kept: list again"}`, http.StatusGone)
			return
		}

		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		s.next.ServeHTTP(&faultyWatch{ResponseWriter: w, ctx: ctx, faults: s, cancel: cancel}, r.WithContext(ctx))

		return
	}

	s.mu.Lock()
	s.writes++
	lost := s.loseEvery > 0 && s.writes%s.loseEvery == 0
	kills := s.killEvery > 0 && s.writes%s.killEvery == 0 || s.writes == s.killAt
	s.mu.Unlock()

	if !lost && !kills {
		s.next.ServeHTTP(w, r)
		return
	}

	s.next.ServeHTTP(&discardedResponse{header: http.Header{}}, r) // the write happens, but its answer is lost

	if kills {
		select {
		case s.deaths <- struct{}{}:
		default:
		}

		<-r.Context().Done()

		return
	}

	http.Error(w, "connection lost", http.StatusServiceUnavailable)
}

// faultyWatch delays and interrupts a watch.
type faultyWatch struct {
	http.ResponseWriter
	ctx    context.Context
	faults *faults
	cancel func()
	lines  int
}

func (l *faultyWatch) Write(b []byte) (int, error) {
	s := l.faults
	s.mu.Lock()

	lag := time.Duration(0)
	if s.delay > 0 {
		lag = time.Duration(s.rng.Int64N(int64(s.delay)))
	}

	s.mu.Unlock()
	sleep(l.ctx, lag)

	if s.cutEvery > 0 && l.lines >= s.cutEvery { // the first events always arrive, so that there is progress
		l.cancel()
		return 0, fmt.Errorf("cut")
	}

	l.lines += strings.Count(string(b), "\n")

	return l.ResponseWriter.Write(b)
}

func (l *faultyWatch) Unwrap() http.ResponseWriter { return l.ResponseWriter }

// discardedResponse drops the answer to a request.
type discardedResponse struct{ header http.Header }

func (d *discardedResponse) Header() http.Header         { return d.header }
func (d *discardedResponse) WriteHeader(int)             {}
func (d *discardedResponse) Write(b []byte) (int, error) { return len(b), nil }

// faultCombinations are combinations of faults that all controllers must tolerate.
var faultCombinations = map[string]func(*faults){
	"undisturbed": func(*faults) {},
	"stale views": func(s *faults) { s.delay = 2 * time.Second },
	"watches break": func(s *faults) {
		s.cutEvery = 7
		s.delay = 50 * time.Millisecond
	},
	"watches list again": func(s *faults) {
		s.cutEvery = 5
		s.forgets = true
	},
	"answers get lost": func(s *faults) { s.loseEvery = 3 },
	"leaders die":      func(s *faults) { s.killEvery = 4 },
	"leaders die at once": func(s *faults) {
		s.killEvery = 2
		s.delay = 300 * time.Millisecond
	},
	"everything": func(s *faults) {
		s.delay = 500 * time.Millisecond
		s.cutEvery = 9
		s.forgets = true
		s.loseEvery = 7
		s.killEvery = 11
	},
}

// TestControllersTolerateFaults runs each scenario with each combination of faults.
func TestControllersTolerateFaults(t *testing.T) {
	skipIfRacing(t)

	for _, of := range slices.Sorted(maps.Keys(scenarios)) {
		for name, addFaults := range faultCombinations {
			for seed := range uint64(countSeeds(of)) {
				t.Run(fmt.Sprintf("%s/%s/%d", of, name, seed), func(t *testing.T) {
					s := &faults{rng: rand.New(rand.NewPCG(seed, 1))}
					addFaults(s)
					scenarios[of].run(t, s)
				})
			}
		}
	}
}

// countSeeds returns how often a scenario runs with each combination of faults. The most complex
// controllers run more often.
func countSeeds(of string) int {
	if of == "app" || of == "app, stateful" || of == "job" {
		return 3
	}

	return 1
}

// run runs the scenario with faults.
func (l scenario) run(t *testing.T, s *faults) {
	runFaultyCluster(t, 3, s, func(tc *testCluster, h http.Handler) http.Handler {
		if l.wrap != nil {
			h = l.wrap(tc, h)
		}

		s.next = h

		return s
	}, l.steps)
}

// TestCrashBetweenAnyTwoWrites runs each scenario several times, and kills the leader after a
// different write each time. The leader does not receive the answer to that write. CLUSTERD_SEEDS sets
// the number of writes that are tested.
func TestCrashBetweenAnyTwoWrites(t *testing.T) {
	skipIfRacing(t)

	for _, of := range slices.Sorted(maps.Keys(scenarios)) {
		t.Run(of, func(t *testing.T) {
			counter := &faults{rng: rand.New(rand.NewPCG(0, 1))}
			scenarios[of].run(t, counter)

			first := 1
			stride := counter.writes
			switch _, n := getSeeds(t, 5); {
			case os.Getenv("CLUSTERD_SEED") != "":
				at, _ := getSeeds(t, 0)
				first = int(at)
			case int(n) < counter.writes:
				stride = counter.writes / int(n)
			default:
				stride = 1
			}

			for at := first; at <= counter.writes; at += stride {
				ok := t.Run(fmt.Sprint(at), func(t *testing.T) {
					scenarios[of].run(t, &faults{rng: rand.New(rand.NewPCG(0, 1)), killAt: at})
				})
				if !ok {
					t.Fatalf(
						"replay: CLUSTERD_SEED=%d go test ./clusterd/controller -run 'TestCrashBetweenAnyTwoWrites/%s$'",
						at, of,
					)
				}
			}
		})
	}
}

func runAppScenario(tc *testCluster) {
	stop := watchLimits(tc, "web", 3, 1, 2)
	ro := tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":3}`), 5*time.Minute)
	if ro.Phase != api.RolloutComplete {
		tc.t.Fatalf("create: %+v", ro)
	}

	ro = tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:2","replicas":3}`), 10*time.Minute)
	if ro.Phase != api.RolloutComplete {
		tc.t.Fatalf("update: %+v", ro)
	}

	g := tc.applyApp("web", `{"image":"bad:1","replicas":3}`)
	if ro := tc.waitForRollout("web", g, 10*time.Minute); ro.Phase != api.RolloutRolledBack {
		tc.t.Fatalf("bad update: %+v", ro)
	}

	if ro := tc.waitForRollout("web", g+1, 10*time.Minute); ro.Phase != api.RolloutComplete {
		tc.t.Fatalf("rollback: %+v", ro)
	}

	ro = tc.waitForRollout(
		"web",
		tc.applyApp("web", `{"image":"good:3","replicas":3,"update":{"canary":1,"auto_promote":"20s"}}`),
		10*time.Minute,
	)
	if ro.Phase != api.RolloutComplete {
		tc.t.Fatalf("canary: %+v", ro)
	}

	g = ro.Generation - 1
	tc.waitFor("three pods are left", 5*time.Minute, func() bool {
		return len(tc.listPods()) == 3 && tc.countReady("") == 3
	})
	stop()

	if n := tc.getApp("web").Meta.Generation; n != g+1 {
		tc.t.Fatalf("generation %d", n)
	}

	if err := client.Of(tc.client, api.Apps).Delete(tc.ctx, tc.ns, "web", ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitFor("gone", 5*time.Minute, func() bool { return tc.getApp("web") == nil && len(tc.listPods()) == 0 })
}

// watchLimits checks after every change that an app has at most replicas and surge pods, and at least
// floor ready ones.
func watchLimits(tc *testCluster, app string, replicas, surge, floor int) (stop func()) {
	ctx, cancel := context.WithCancel(tc.ctx)
	done := make(chan struct{})
	pods := map[string]*api.Pod{}
	hadFloor := false // the lower limit applies from the first time that it is reached
	go func() {
		defer close(done)

		for ev, err := range client.Of(tc.client, api.Pods).Watch(ctx, tc.ns, client.By("app", app), 0) {
			if err != nil {
				return
			}

			switch ev.Type {
			case api.EventPut:
				pods[ev.Object.Meta.Name] = ev.Object
			case api.EventDelete:
				delete(pods, ev.Object.Meta.Name)
			}

			exist := 0
			ready := 0
			for _, p := range pods {
				if !p.Status.Phase.HasEnded() {
					exist++
				}

				if p.Status.Ready && !p.Meta.IsDeleting() {
					ready++
				}
			}

			hadFloor = hadFloor || ready >= floor
			if exist > replicas+surge || hadFloor && ready < floor {
				tc.t.Errorf("%d pods exist (at most %d), %d are ready (at least %d)",
					exist, replicas+surge, ready, floor)
			}
		}
	}()

	return func() { cancel(); <-done }
}
