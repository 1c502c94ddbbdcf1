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

	beside := Rollout{StartAge: 30, HealthyAge: 1000, HasOthers: true}
	alone := Rollout{StartAge: 30, HealthyAge: 1000, StopsFirst: true}
	unchecked := Rollout{StartAge: 30, HealthyAge: 1000, HasOthers: true, IsUnchecked: true}
	starting := Rollout{StartAge: 30, HealthyAge: 1000, HasOthers: true, IsUnchecked: true, MayBeStarting: true}
	clean := answered(0, 180, 10, 0)

	for name, c := range map[string]struct {
		rollout           Rollout
		own, old, podless seconds
		want              Level
	}{
		"no requests":            {beside, nil, nil, nil, NoWorse},
		"no errors":              {beside, answered(0, 5, 10, 0), clean, nil, NoWorse},
		"all requests fail":      {beside, answered(0, 2, 10, 10), clean, nil, Worse},
		"a first failure":        {beside, answered(0, 1, 1, 1), clean, nil, Suspicious},
		"four failures":          {beside, answered(0, 4, 1, 1), answered(0, 180, 100, 0), nil, Suspicious},
		"a few points more":      {beside, answered(0, 30, 100, 4), answered(0, 180, 100, 0), nil, NoWorse},
		"a repair":               {beside, answered(0, 5, 10, 5), answered(0, 180, 10, 10), nil, NoWorse},
		"a second broken path":   {beside, answered(0, 4, 10, 10), answered(0, 180, 10, 5), nil, Worse},
		"an earlier attempt":     {beside, answered(30, 40, 10, 10), clean, nil, NoWorse},
		"one second is no proof": {beside, answered(0, 1, 5000, 5000), answered(0, 180, 5000, 2000), nil, Suspicious},
		"an outage of both": {
			beside, answered(0, 5, 10, 10), slices.Concat(answered(0, 5, 10, 10), answered(5, 180, 20, 0)), nil, NoWorse,
		},
		"an outage when most pods are new": {
			beside,
			slices.Concat(answered(0, 5, 18, 18), answered(5, 10, 2, 0)),
			slices.Concat(answered(0, 5, 2, 2), answered(5, 180, 18, 0)),
			nil, NoWorse,
		},
		"an outage after the last old pod": {
			alone, slices.Concat(answered(0, 3, 20, 20), answered(3, 8, 10, 0)), answered(3, 180, 10, 0), nil, NoWorse,
		},
		"old pod stopped first":          {alone, answered(0, 1, 20, 20), answered(5, 180, 20, 0), answered(1, 5, 20, 20), Worse},
		"old pod has yet to be asked":    {beside, answered(0, 1, 20, 20), answered(1, 180, 20, 0), nil, Suspicious},
		"old pod had just begun to fail": {alone, answered(0, 3, 20, 20), slices.Concat(answered(5, 6, 20, 20), answered(6, 180, 20, 0)), nil, NoWorse},
		"old pod had crashed":            {alone, answered(0, 3, 20, 10), answered(60, 180, 20, 0), answered(3, 60, 20, 20), NoWorse},
		"failures of an earlier release": {
			Rollout{StartAge: 10, HealthyAge: 15, StopsFirst: true},
			answered(0, 2, 20, 10), slices.Concat(answered(5, 15, 20, 0), answered(15, 30, 20, 20)), nil, Worse,
		},
		"wrong port":                {beside, refused(0, 6), clean, nil, Worse},
		"slow start without check":  {starting, refused(0, 20), clean, nil, Suspicious},
		"has begun to listen":       {unchecked, slices.Concat(answered(0, 1, 1, 0), refused(1, 20)), clean, nil, NoWorse},
		"never listens":             {unchecked, refused(0, 20), clean, nil, Worse},
		"errors after a slow start": {starting, slices.Concat(answered(0, 2, 10, 10), refused(2, 5)), clean, nil, Worse},
	} {
		t.Run(name, func(t *testing.T) {
			c.rollout.Revision = "new"
			items := []api.Responses{
				{Revision: "new", Seconds: c.own},
				{Revision: "old", Seconds: c.old},
				{Seconds: c.podless},
			}

			if got := Compare(c.rollout, items); got.Level != c.want {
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

		ro := Rollout{Revision: "new", StartAge: int(now) + 1, HealthyAge: 1000, HasOthers: oldPods > 0}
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
		{replicas: 1, rate: 0.2, share: 1}, // too little traffic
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
		return repeat(newest, oldest, api.ResponseCount{Requests: 2, Failed: 2, Paths: paths, Clients: clients})
	}

	var rare []api.ResponseCount
	for age := 0; age < api.ResponseSeconds; age += 30 {
		rare = append(rare, api.ResponseCount{Age: age, Requests: 1, Failed: 1, Paths: 0b111})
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
		"a third does not begin it":  {repeat(0, 60, api.ResponseCount{Requests: 3, Failed: 1, Paths: 0b111}), false, false},
		"a third does not end it":    {repeat(0, 60, api.ResponseCount{Requests: 3, Failed: 1, Paths: 0b111}), true, true},
		"repaired":                   {slices.Concat(answered(0, 10, 2, 0), failing(10, 180, 0b111, 1)), true, false},
		"no more visitors":           {nil, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			if got, sum := JudgeRoute(c.seconds, c.wasFailing); got != c.want {
				t.Errorf("got %t for %+v, want %t", got, sum, c.want)
			}
		})
	}
}
