package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// faults is a proxy between the controllers and the API that injects failures of networks and servers.
// A zero field injects none.
type faults struct {
	next      http.Handler
	delay     time.Duration // longest delay of a set of changes
	cutEvery  int           // sets of changes after which the feed fails
	forgets   bool          // after each failure, the feed returns all objects
	loseEvery int           // writes after which the answer to one is lost
	killEvery int           // writes after which the leader is killed
	killAt    int           // number of the write after which the leader is killed

	mu           sync.Mutex
	rng          *rand.Rand
	writes       int
	stalledUntil time.Time
	deaths       wait.Signal // the leader is killed
}

// wrap puts the faults in front of the API that the controllers see.
func (s *faults) wrap(_ *testCluster, next http.Handler) http.Handler {
	s.next = next
	return s
}

// stallFeed hides all changes from the controllers for a while.
func (s *faults) stallFeed(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.stalledUntil = time.Now().Add(d)
}

func (s *faults) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet {
		s.next.ServeHTTP(w, r)
		return
	}

	s.mu.Lock()
	s.writes++
	isDue := func(every int) bool { return every > 0 && s.writes%every == 0 }
	lost := isDue(s.loseEvery)
	kills := isDue(s.killEvery) || s.writes == s.killAt
	s.mu.Unlock()

	if !lost && !kills {
		s.next.ServeHTTP(w, r)
		return
	}

	s.next.ServeHTTP(&discardedResponse{header: http.Header{}}, r) // the write happens, but its answer is lost

	if kills {
		s.deaths.Notify()
		<-r.Context().Done()

		return
	}

	http.Error(w, "connection lost", http.StatusServiceUnavailable)
}

// faultyFeed delays and interrupts the changes that the controllers get.
type faultyFeed struct {
	reconcile.Feed

	faults *faults
	sets   int // since the last failure
}

func (s *faults) wrapFeed(feed reconcile.Feed) reconcile.Feed {
	return &faultyFeed{Feed: feed, faults: s}
}

func (f *faultyFeed) Next(ctx context.Context, after int64) (api.ChangeSet, error) {
	s := f.faults
	if s.cutEvery > 0 && f.sets == s.cutEvery {
		f.sets = 0
		return api.ChangeSet{}, errors.New("the feed is interrupted")
	}

	if s.forgets && f.sets == 0 {
		after = 0
	}

	f.sets++
	set, err := f.Feed.Next(ctx, after)

	return set, cmp.Or(err, wait.Sleep(ctx, s.chooseLag()))
}

func (s *faults) chooseLag() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	lag := max(0, time.Until(s.stalledUntil))
	if s.delay > 0 {
		lag += time.Duration(s.rng.Int64N(int64(s.delay)))
	}

	return lag
}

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

// TestControllersTolerateFaults runs each scenario with each combination of faults. With -short it runs only
// the combination of all faults.
func TestControllersTolerateFaults(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	for _, scenarioName := range slices.Sorted(maps.Keys(scenarios)) {
		for name, addFaults := range faultCombinations {
			if testkit.IsShort(t) && name != "everything" {
				continue
			}

			for seed := range uint64(countSeeds(t, scenarioName)) {
				t.Run(fmt.Sprintf("%s/%s/%d", scenarioName, name, seed), func(t *testing.T) {
					s := &faults{rng: rand.New(rand.NewPCG(seed, 1))}
					addFaults(s)
					scenarios[scenarioName].run(t, s)
				})
			}
		}
	}
}

// countSeeds returns how often a scenario runs with each combination of faults. The most complex
// controllers run more often.
func countSeeds(t *testing.T, scenarioName string) int {
	if scenarioName == "app" || scenarioName == "app, stateful" || scenarioName == "job" {
		return chooseCount(t, 3, 1)
	}

	return 1
}

// run runs the scenario with faults.
func (sc scenario) run(t *testing.T, s *faults) {
	runFaultyCluster(t, 3, s, func(tc *testCluster, h http.Handler) http.Handler {
		if sc.wrap != nil {
			h = sc.wrap(tc, h)
		}

		return s.wrap(tc, h)
	}, sc.steps)
}

// TestCrashBetweenAnyTwoWrites runs each scenario several times, and kills the leader after a
// different write each time. The leader does not receive the answer to that write. CLUSTERD_SEEDS sets
// the number of writes that are tested.
func TestCrashBetweenAnyTwoWrites(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	names := slices.Sorted(maps.Keys(scenarios))
	if testkit.IsShort(t) {
		names = []string{"app", "job"}
	}

	for _, scenarioName := range names {
		t.Run(scenarioName, func(t *testing.T) {
			counter := &faults{rng: rand.New(rand.NewPCG(0, 1))}
			scenarios[scenarioName].run(t, counter)

			first, stride := chooseCrashes(t, counter.writes)
			for at := first; at <= counter.writes; at += stride {
				ok := t.Run(fmt.Sprint(at), func(t *testing.T) {
					scenarios[scenarioName].run(t, &faults{rng: rand.New(rand.NewPCG(0, 1)), killAt: at})
				})
				if !ok {
					t.Fatalf("replay: CLUSTERD_SEED=%d go test ./clusterd/controller -run '%s$'", at, t.Name())
				}
			}
		})
	}
}

// chooseCrashes returns the first of the writes after which the leader is killed, and the distance to the next.
func chooseCrashes(t *testing.T, writes int) (first, stride int) {
	seed, n := getSeeds(t, chooseCount(t, 5, 1))

	switch {
	case os.Getenv("CLUSTERD_SEED") != "":
		return int(seed), writes
	case n == 1:
		return writes / 2, writes
	}

	return 1, max(1, writes/int(n))
}

func runAppScenario(tc *testCluster) {
	stop := watchLimits(tc, "web", 3, 3, 2)
	ro := tc.rollOut("web", `{"image":"good:1","replicas":3}`, 5*time.Minute)
	tc.requirePhase(ro, api.RolloutComplete)

	ro = tc.rollOut("web", `{"image":"good:2","replicas":3}`, 10*time.Minute)
	tc.requirePhase(ro, api.RolloutComplete)

	g := tc.applyApp("web", `{"image":"bad:1","replicas":3}`)
	tc.requirePhase(tc.waitForRollout("web", g, 10*time.Minute), api.RolloutRolledBack)

	tc.requirePhase(tc.waitForRollout("web", g+1, 10*time.Minute), api.RolloutComplete)

	ro = tc.rollOut("web", `{"image":"good:3","replicas":3,"update":{"canary":1,"auto_promote":"20s"}}`, 10*time.Minute)
	tc.requirePhase(ro, api.RolloutComplete)

	g = ro.Generation - 1
	tc.waitForStored("three pods are left", 5*time.Minute, func() bool {
		return len(tc.listPods()) == 3 && tc.countReady("") == 3
	})
	stop()

	tc.requireGeneration("web", g+1)

	if err := client.Of(tc.client, api.Apps).Delete(tc.ctx, tc.ns, "web", ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("gone", 5*time.Minute, func() bool { return tc.getApp("web") == nil && len(tc.listPods()) == 0 })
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

		for ev, err := range client.Watch(ctx, client.Of(tc.client, api.Pods), tc.ns, client.By("app", app), 0) {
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
			isBelowFloor := hadFloor && ready < floor
			if exist > replicas+surge || isBelowFloor {
				tc.t.Errorf("%d pods exist (at most %d), %d are ready (at least %d)",
					exist, replicas+surge, ready, floor)
			}
		}
	}()

	return func() {
		cancel()
		<-done
	}
}
