package verdict

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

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
		return repeat(0, 10, api.ResponseCount{
			Pinned: 50, PinnedFailed: 10 * failed, Sticky: 5, StickyFailed: failed, StickyFailedClients: clients,
		})
	}
	pinned := func(oldest, requests, failed int) seconds {
		return repeat(0, oldest, api.ResponseCount{Pinned: requests, PinnedFailed: failed})
	}
	missed := func(oldest, clients, servedClients int) seconds {
		count := api.ResponseCount{Requests: 5, Missed: 5, Clients: clients, ServedClients: servedClients}
		return repeat(0, oldest, count)
	}
	visited := repeat(0, 180, api.ResponseCount{Requests: 10, Clients: 0b11})
	withFrontPage := Rollout{HasOthers: true, ServesFrontPage: true}
	failedFor := func(clients, failedClients int) seconds {
		return repeat(0, 2, api.ResponseCount{Requests: 20, Failed: 10, Clients: clients, FailedClients: failedClients})
	}

	for name, c := range map[string]struct {
		rollout                       Rollout
		own, old, podless, rolledBack seconds
		silence                       api.Silence
		want                          Level
		isDoubtful                    bool // only checked if it is true, or with a front page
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
		"one of many clients fails alone": {rollout: alone, own: failedFor(0b1111, 0b1), old: stopped, want: Suspicious},
		"the only client fails":           {rollout: alone, own: failedFor(0b1, 0b1), old: stopped, want: Worse},

		"one sticky client fails":  {rollout: beside, own: sticky(5, 0b1), old: sticky(0, 0), want: Suspicious},
		"many sticky clients fail": {rollout: beside, own: sticky(5, 0b11111), old: sticky(0, 0), want: Worse},

		"a pinned client fails":           {rollout: beside, own: pinned(10, 50, 50), old: clean, want: Suspicious},
		"an outage after pinned requests": {rollout: alone, own: slices.Concat(answered(0, 3, 20, 20), pinned(8, 5, 0)), old: answered(9, 180, 20, 0), want: Suspicious},
		"a rare path fails":               {rollout: beside, own: slices.Concat(answered(0, 30, 1, 1), pinned(30, 100, 0)), old: answered(0, 30, 1, 0)},

		"nothing succeeds":                 {rollout: beside, own: missed(6, 1, 0), old: clean, want: Worse},
		"others have yet to get through":   {rollout: beside, own: missed(3, 1, 0), old: clean, want: Suspicious},
		"only a monitor succeeds":          {rollout: withFrontPage, own: missed(6, 0xff, 1), old: clean, want: Worse},
		"the only client misses pages":     {rollout: withFrontPage, own: missed(30, 1, 0), old: clean, want: Suspicious},
		"the visitor stays at the old pod": {rollout: beside, own: missed(30, 1, 0), old: visited, want: Suspicious},
		"one client floods a removed page": {rollout: beside, own: missed(30, 0b11, 0b10), old: clean, isDoubtful: true},
		"a scanner misses everywhere":      {rollout: beside, own: missed(30, 1, 0), old: missed(180, 1, 0)},
		"a scanner fails everywhere":       {rollout: withFrontPage, own: answered(0, 30, 5, 5), old: answered(0, 180, 5, 5)},

		"warms up":           {rollout: beside, old: clean, silence: api.Silence{WarmingSeconds: 50}, want: Suspicious},
		"never gets warm":    {rollout: beside, old: clean, silence: api.Silence{WarmingSeconds: 51}, want: Worse},
		"503 for one client": {rollout: beside, own: answered(0, 20, 5, 0), old: clean, silence: api.Silence{WarmingSeconds: 51}},
		"503 during outage":  {rollout: beside, old: answered(0, 60, 5, 5), silence: api.Silence{WarmingSeconds: 51}},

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
			ro.MaxRefusingSeconds, ro.MaxWarmingSeconds = 50, 50

			got := Compare(ro, []api.Responses{
				{Revision: "new", Seconds: c.own, Silence: c.silence},
				{Revision: "old", Seconds: c.old},
				{Revision: "bad", Seconds: c.rolledBack},
				{Seconds: c.podless},
			})
			if got.Level == NoWorse && (c.isDoubtful || ro.ServesFrontPage) && got.IsDoubtful != c.isDoubtful {
				t.Errorf("got %+v, want a doubt: %t", got, c.isDoubtful)
			}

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
	clients    int     // with different addresses; 0 means 1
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
	nextStep, waitLimit := startTime, maxWait

	// Like an edge, the model pins clients, except for a while after a failure of the new revision.
	places := make([]float64, max(r.clients, 1))
	for i := range places {
		places[i] = random.Float64()
	}

	randomLeft, hasFirstClient := 0, false

	for now := 0.0; ; now += step {
		for ; nextRequest < now; nextRequest += random.ExpFloat64() / r.rate {
			if oldPods+newPods == 0 {
				continue
			}

			place := random.Float64()

			isPinned := oldPods > 0 && newPods > 0 && randomLeft == 0
			if isPinned {
				client := random.IntN(len(places))
				if !hasFirstClient {
					places[client], hasFirstClient = 0, true
				}

				place = places[client]
			}

			revision := 0
			if place*float64(oldPods+newPods) < float64(newPods) {
				revision = 1
			}

			failures := 0
			if random.Float64() < r.chance(revision == 1, nextRequest) {
				failures = 1
			}

			result := api.ResponseCount{Requests: 1, Failed: failures}
			if isPinned {
				result = api.ResponseCount{Pinned: 1, PinnedFailed: failures}
			}

			count := &counts[revision][int(offset+nextRequest)]
			*count = count.Plus(result)

			if revision == 1 {
				failed += failures
				randomLeft = min(max(randomLeft+21*failures-1, 0), 100)
			}
		}

		if r.stopsFirst {
			oldPods = 0
		}

		items := []api.Responses{{Revision: "old"}, {Revision: "new"}}
		for revision := range items {
			for second, count := range counts[revision][:int(offset+now)+1] {
				if count.Age = int(offset+now) - second; count.Requests+count.Pinned > 0 {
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
		case level == Suspicious && waited < waitLimit:
			waited += step
		case newPods == 0:
			newPods = 1
			nextStep = now + proofTime
		case oldPods+newPods > r.replicas:
			oldPods = r.replicas - newPods
			nextStep = now + startTime
		case newPods < r.replicas:
			if newPods == 1 {
				waitLimit = waited + maxWait
			}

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
		r.clients = int(pick(1, 5, 100))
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

// TestBadReleasesFail shows with how much traffic a release is caught whose front page works.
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
			r := release{replicas: c.replicas, rate: c.rate, stopsFirst: c.stopsFirst, clients: 10}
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

func TestJudgeFrontPage(t *testing.T) {
	status := func(code int) api.PageResult { return api.PageResult{Status: code} }
	refused, loop := api.PageResult{Reason: api.ReasonConnectionRefused}, api.PageResult{Reason: api.ReasonRedirectLoop}

	// waits is the time until the verdict is final, with a question each second.
	for name, c := range map[string]struct {
		old, new api.PageResult
		waits    int
		want     Level
	}{
		"served":          {status(200), status(200), 0, NoWorse},
		"sent to a login": {status(200), status(302), 0, NoWorse},
		"slow":            {status(200), api.PageResult{Status: 200, Millis: 9000}, 1, NoWorse},
		"500":             {status(200), status(500), 2, Worse},
		"401":             {status(302), status(401), 2, Worse},
		"loop":            {status(200), loop, 2, Worse},
		"404":             {status(200), status(404), 20, Worse},
		"503":             {status(200), status(503), 50, Worse},
		"refused":         {status(200), refused, 30, Worse},
		"404 in both":     {status(404), status(404), 0, NoWorse},
		"outage":          {status(503), status(503), 0, NoWorse},
		"a repair starts": {status(500), refused, 4, NoWorse},
		"an API starts":   {status(404), refused, 30, Worse},
		"one old error":   {status(500), status(404), 4, NoWorse},
		"no old pod":      {api.PageResult{}, status(500), 0, NoWorse},
	} {
		t.Run(name, func(t *testing.T) {
			ro := Rollout{MaxRefusingSeconds: 30, MaxWarmingSeconds: 50}

			waits, got := -1, Suspicious
			for got == Suspicious && waits < 100 {
				waits++
				got = JudgeFrontPage(
					ro,
					api.FrontPage{Old: c.old, New: c.new},
					waits+1,
					time.Duration(waits)*time.Second,
				)
			}

			if got != c.want || waits != c.waits {
				t.Errorf("got the level %d after %d s, want %d after %d s", got, waits, c.want, c.waits)
			}
		})
	}
}
