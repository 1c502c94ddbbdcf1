package verdict

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// repeat returns the same requests for the ages from newest up to but not including oldest.
func repeat(newest, oldest int, count api.ResponseCount) (seconds []api.ResponseCount) {
	for count.Age = newest; count.Age < oldest; count.Age++ {
		seconds = append(seconds, count)
	}

	return seconds
}

func answered(newest, oldest, requests, failed int) []api.ResponseCount {
	return repeat(newest, oldest, api.ResponseCount{Requests: requests, Failed: failed})
}

func refused(newest, oldest int) []api.ResponseCount {
	return repeat(newest, oldest, api.ResponseCount{Requests: 1, Failed: 1, Refused: 1})
}

func TestCompare(t *testing.T) {
	type seconds = []api.ResponseCount

	beside := Rollout{HasOthers: true}
	alone := Rollout{StopsFirst: true}
	unchecked := Rollout{HasOthers: true, IsUnchecked: true}
	clean := answered(0, 180, 10, 0)
	stopped := answered(5, 180, 20, 0)
	sticky := func(failed, clients int) seconds {
		return repeat(0, 10, api.ResponseCount{Sticky: 5, StickyFailed: failed, StickyFailedClients: clients})
	}
	failedFor := func(clients, failedClients int) seconds {
		return repeat(0, 2, api.ResponseCount{Requests: 20, Failed: 10, Clients: clients, FailedClients: failedClients})
	}

	for name, c := range map[string]struct {
		rollout                       Rollout
		own, old, podless, rolledBack seconds
		silence                       api.Silence
		want                          Level
	}{
		"no requests":            {rollout: beside},
		"no errors":              {rollout: beside, own: answered(0, 5, 10, 0), old: clean},
		"all requests fail":      {rollout: beside, own: answered(0, 2, 10, 10), old: clean, want: Worse},
		"a first failure":        {rollout: beside, own: answered(0, 1, 1, 1), old: clean, want: Suspicious},
		"four failures":          {rollout: beside, own: answered(0, 4, 1, 1), old: answered(0, 180, 100, 0), want: Suspicious},
		"a few points more":      {rollout: beside, own: answered(0, 30, 100, 4), old: answered(0, 180, 100, 0)},
		"a repair":               {rollout: beside, own: answered(0, 5, 10, 5), old: answered(0, 180, 10, 10)},
		"a second broken path":   {rollout: beside, own: answered(0, 4, 10, 10), old: answered(0, 180, 10, 5), want: Worse},
		"an earlier attempt":     {rollout: beside, own: answered(30, 40, 10, 10), old: clean},
		"one second is no proof": {rollout: beside, own: answered(0, 1, 5000, 5000), old: answered(0, 180, 5000, 2000), want: Suspicious},

		"an outage of both": {rollout: beside, own: answered(0, 5, 10, 10), old: slices.Concat(answered(0, 5, 10, 10), stopped)},
		"an outage when most pods are new": {
			rollout: beside,
			own:     slices.Concat(answered(0, 5, 18, 18), answered(5, 10, 2, 0)),
			old:     slices.Concat(answered(0, 5, 2, 2), stopped),
		},
		"an outage after the last old pod": {
			rollout: alone,
			own:     slices.Concat(answered(0, 3, 20, 20), answered(3, 8, 10, 0)),
			old:     answered(3, 180, 10, 0),
		},

		"old pod stopped first":       {rollout: alone, own: answered(0, 1, 20, 20), old: stopped, podless: answered(1, 5, 20, 20), want: Worse},
		"old pod has yet to be asked": {rollout: beside, own: answered(0, 1, 20, 20), old: stopped, want: Suspicious},
		"old pod had begun to fail":   {rollout: alone, own: answered(0, 3, 20, 20), old: slices.Concat(answered(4, 5, 20, 20), stopped)},
		"old pod had crashed":         {rollout: alone, own: answered(0, 3, 20, 10), old: answered(90, 180, 20, 0), podless: answered(3, 90, 20, 20)},
		"retry during a rollback": {
			rollout:    alone,
			own:        answered(0, 2, 20, 20),
			old:        answered(40, 180, 20, 0),
			podless:    answered(2, 40, 20, 20),
			rolledBack: answered(33, 35, 20, 20),
			want:       Worse,
		},
		"one of many clients fails alone": {rollout: alone, own: failedFor(0b1111, 0b1), old: stopped},
		"the only client fails":           {rollout: alone, own: failedFor(0b1, 0b1), old: stopped, want: Worse},

		"one sticky client fails":  {rollout: beside, own: sticky(5, 0b1), old: sticky(0, 0)},
		"many sticky clients fail": {rollout: beside, own: sticky(5, 0b11111), old: sticky(0, 0), want: Worse},

		"wrong port":                    {rollout: beside, own: refused(0, 6), old: clean, want: Worse},
		"slow start":                    {rollout: unchecked, own: refused(0, 20), old: clean, silence: api.Silence{RefusingSeconds: 20}, want: Suspicious},
		"has just begun to listen":      {rollout: unchecked, own: slices.Concat(answered(0, 1, 1, 0), refused(1, 20)), old: clean, want: Suspicious},
		"has listened for a while":      {rollout: unchecked, own: refused(5, 20), old: clean},
		"errors after a slow start":     {rollout: unchecked, own: slices.Concat(answered(0, 2, 10, 10), refused(2, 5)), old: clean, want: Worse},
		"a second port never listens":   {rollout: unchecked, own: answered(0, 30, 10, 0), old: clean, silence: api.Silence{RefusingSeconds: 51}, want: Worse},
		"it did not in the old version": {rollout: unchecked, old: refused(0, 180), silence: api.Silence{RefusingSeconds: 51}},

		"slow first requests": {rollout: beside, old: clean, silence: api.Silence{Hanging: 50, HangingSeconds: 20}, want: Suspicious},
		"all requests hang":   {rollout: beside, old: clean, silence: api.Silence{Hanging: 50, HangingSeconds: 31}, want: Worse},
		"a dependency hangs":  {rollout: beside, old: answered(30, 180, 10, 0), silence: api.Silence{Hanging: 50, HangingSeconds: 31}},
	} {
		t.Run(name, func(t *testing.T) {
			ro := c.rollout
			ro.Revision, ro.Healthy = "new", "old"
			ro.StartAge, ro.ChangedAge, ro.HealthyAge = 30, 40, 1000
			ro.MaxRefusingSeconds = 50

			got := Compare(ro, []api.Responses{
				{Revision: "new", Seconds: c.own, Silence: c.silence},
				{Revision: "old", Seconds: c.old},
				{Revision: "bad", Seconds: c.rolledBack},
				{Seconds: c.podless},
			})
			if got.Level != c.want {
				t.Errorf("got %+v, want the level %d", got, c.want)
			}
		})
	}
}

// release is a model of a rolling update with default settings under random requests.
type release struct {
	replicas   int
	rate       float64 // requests a second
	stopsFirst bool    // its only pod
	// chance returns the chance that a request fails, at a time in seconds after the start of the rollout.
	chance func(isNew bool, at float64) float64
}

// run returns whether the release is rolled back, how many requests its pods have failed, and how many seconds it has
// waited. The verdict is asked for twice a second.
func (r release) run(random *rand.Rand) (isRolledBack bool, failed int, waited float64) {
	const (
		history   = 60.0 // seconds of requests before the rollout
		step      = 0.5
		startTime = 2.0 // of a pod
		proofTime = 5.0
		maxWait   = 60.0
	)

	var counts [2][400]api.ResponseCount // of the old and the new revision, by second

	offset := history + random.Float64() // rollouts do not begin with a second
	oldPods, newPods := r.replicas, 0
	nextRequest := -history
	nextStep := startTime

	for now := 0.0; ; now += step {
		for ; nextRequest < now; nextRequest += random.ExpFloat64() / r.rate {
			if oldPods+newPods == 0 {
				continue
			}

			revision := 0
			if random.IntN(oldPods+newPods) < newPods {
				revision = 1
			}

			count := &counts[revision][int(offset+nextRequest)]
			count.Requests++

			if random.Float64() < r.chance(revision == 1, nextRequest) {
				count.Failed++
				failed += revision
			}
		}

		if r.stopsFirst {
			oldPods = 0
		}

		items := []api.Responses{{Revision: "old"}, {Revision: "new"}}
		for revision := range items {
			for second, count := range counts[revision][:int(offset+now)+1] {
				if count.Age = int(offset+now) - second; count.Requests > 0 {
					items[revision].Seconds = append(items[revision].Seconds, count)
				}
			}
		}

		ro := Rollout{Revision: "new", Healthy: "old", StartAge: int(now) + 1, HasOthers: oldPods > 0}
		ro.StopsFirst = r.stopsFirst

		switch level := Compare(ro, items).Level; {
		case level == Worse:
			return true, failed, waited
		case now < nextStep:
		case level == Suspicious && waited < maxWait:
			waited += step
		case newPods == 0:
			newPods = 1
			nextStep = now + proofTime
		case oldPods+newPods > r.replicas:
			oldPods = r.replicas - newPods
			nextStep = now + startTime
		case newPods < r.replicas:
			newPods = min(newPods+(r.replicas+3)/4, r.replicas)
		default:
			return false, failed, waited
		}
	}
}

// TestGoodReleasesPass simulates releases that are as good as their predecessors. A third of them meets an outage
// of all or half of the requests, which begins at any time from shortly before the rollout until its end.
func TestGoodReleasesPass(t *testing.T) {
	releases := 10_000
	if testkit.IsShort(t) {
		releases = 1_000
	}

	random := rand.New(rand.NewPCG(1, 1))
	pick := func(values ...float64) float64 { return values[random.IntN(len(values))] }

	rolledBack, waited := 0, 0.0

	for range releases {
		r := release{replicas: int(pick(1, 1, 2, 3, 12)), rate: pick(0.3, 2, 20, 20, 200)}
		r.stopsFirst = r.replicas == 1 && random.IntN(3) == 0

		background := pick(0, 0.01, 0.01, 0.05, 0.5)
		outage := pick(0, 0, 0, 0, 0.5, 1)
		begin := random.Float64()*30 - 10
		end := begin + pick(3, 10, 1000)

		if r.stopsFirst { // an outage that hits only the new pod cannot be told from its own fault
			begin = -10 - random.Float64()*10
		}

		r.chance = func(_ bool, at float64) float64 {
			if begin <= at && at < end {
				return max(outage, background)
			}

			return background
		}

		isRolledBack, _, seconds := r.run(random)
		if waited += seconds; isRolledBack {
			rolledBack++
		}
	}

	t.Logf(
		"%d of %d releases were rolled back, and they waited %.1f s on average",
		rolledBack,
		releases,
		waited/float64(releases),
	)

	if rolledBack > releases/1000 {
		t.Errorf("want at most %d rollbacks", releases/1000)
	}
}

// TestBadReleasesFail has the numbers of the guide about releases: with how much traffic a release is caught.
func TestBadReleasesFail(t *testing.T) {
	releases := 200
	if testkit.IsShort(t) {
		releases = 20
	}

	for _, c := range []struct {
		replicas    int
		rate, share float64 // of the requests that the new revision fails
		stopsFirst  bool
		wantPercent int
	}{
		{replicas: 1, rate: 20, share: 1, wantPercent: 100},
		{replicas: 1, rate: 20, share: 0.5, wantPercent: 100},
		{replicas: 1, rate: 20, share: 0.5, stopsFirst: true, wantPercent: 90},
		{replicas: 12, rate: 20, share: 1, wantPercent: 100},
		{replicas: 12, rate: 20, share: 0.5, wantPercent: 100},
		{replicas: 1, rate: 20, share: 0.2, wantPercent: 90},
		{replicas: 1, rate: 5, share: 0.5, wantPercent: 90},
		{replicas: 12, rate: 5, share: 0.5, wantPercent: 90},
		{replicas: 1, rate: 1, share: 1, wantPercent: 75},
		{replicas: 12, rate: 1, share: 1, wantPercent: 75},
		{replicas: 1, rate: 1, share: 0.5, wantPercent: 40},
		{replicas: 1, rate: 0.2, share: 1}, // too little traffic: only logged
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			random := rand.New(rand.NewPCG(2, 2))
			r := release{replicas: c.replicas, rate: c.rate, stopsFirst: c.stopsFirst}
			r.chance = func(isNew bool, _ float64) float64 {
				if isNew {
					return c.share
				}

				return 0.01
			}

			var failures []int

			for range releases {
				if isRolledBack, failed, _ := r.run(random); isRolledBack {
					failures = append(failures, failed)
				}
			}

			percent := len(failures) * 100 / releases
			t.Logf("%d %% were rolled back, after at most %d failures", percent, slices.Max(append(failures, 0)))

			if percent < c.wantPercent {
				t.Errorf("want at least %d %%", c.wantPercent)
			}
		})
	}
}

func TestJudgeRoute(t *testing.T) {
	failing := func(newest, oldest, paths, clients int) []api.ResponseCount {
		return repeat(
			newest,
			oldest,
			api.ResponseCount{Requests: 2, Failed: 2, FailedPaths: paths, FailedClients: clients},
		)
	}

	var rare []api.ResponseCount
	for age := 0; age < api.ResponseSeconds; age += 30 {
		rare = append(rare, api.ResponseCount{Age: age, Requests: 1, Failed: 1, FailedPaths: 0b111})
	}

	for name, c := range map[string]struct {
		seconds          []api.ResponseCount
		wasFailing, want bool
	}{
		"idle":                       {nil, false, false},
		"all paths fail":             {failing(0, 20, 0b111, 1), false, true},
		"one path fails for all":     {failing(0, 20, 1, 0b111), false, true},
		"two visitors a minute":      {rare, false, true},
		"a scanner repeats one path": {failing(0, 180, 1, 1), false, false},
		"a burst":                    {failing(0, 5, 0b111, 0b111), false, false},
		"after a long healthy time":  {slices.Concat(failing(0, 20, 0b111, 1), answered(20, 180, 2, 0)), false, true},
		"a third does not begin it":  {repeat(0, 60, api.ResponseCount{Requests: 3, Failed: 1, FailedPaths: 0b111}), false, false},
		"a third does not end it":    {repeat(0, 60, api.ResponseCount{Requests: 3, Failed: 1, FailedPaths: 0b111}), true, true},
		"repaired":                   {slices.Concat(answered(0, 10, 2, 0), failing(10, 180, 0b111, 1)), true, false},
	} {
		t.Run(name, func(t *testing.T) {
			if got, sum := JudgeRoute(c.seconds, c.wasFailing); got != c.want {
				t.Errorf("got %t for %+v, want %t", got, sum, c.want)
			}
		})
	}
}
