// Package verdict judges rollouts and routes by the results of their requests. All functions are pure.
//
// decisions/0111-releases-are-judged-by-requests.md has the reasons for the method, and what it cannot see.
package verdict

import (
	"cmp"
	"math"
	"math/bits"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Edges, the ingress proxies on the nodes, count requests by revision and second. Compare sorts them into three
// timelines: "own" for the new revision, "others" for all other revisions, and "past" for the last healthy one. It
// makes three checks, and the worst result counts:
//   - judgeSilence looks for new pods that refuse connections, answer only 503, or answer nothing.
//   - compareSuccesses looks for a revision at which almost nothing succeeds, whatever the status.
//   - compareErrors compares the error rate with that of the others in the same seconds. If too few requests overlap,
//     it may fall back to the past.
//
// Error rates are compared in periods: runs of seconds in which the others had enough requests to be a baseline. Each
// period gives a likelihood ratio, which says how much likelier its failures are for a worse revision than for an equal
// one. ratioTest multiplies the ratios of all periods.
//
// The revision of a pinned request was not chosen at random, but by the address of its client, or for a sticky request
// by a cookie. A refusal is a connection that a pod has refused. A miss is an answer such as 302, 401 or 404, which may
// be right. Sets of clients and paths are bit masks of their hashes.

// Level is how a revision compares with the others. A larger one is worse.
type Level int

const (
	NoWorse    Level = iota // also without requests
	Suspicious              // it fails more often, which may be chance
	Worse
)

const (
	// A revision is worse if it has minFailed failures, its error rate is higher by minExcess, and that is
	// conclusiveRatio times as likely for a worse revision as for an equal one.
	minFailed       = 5
	minExcess       = 0.05
	conclusiveRatio = 10_000

	// maxRetryRate is the error rate from which a retried rollout fails (see Rollout.IsRetry). A retry has no baseline,
	// so this is higher than minExcess to leave room for the errors that the app always has.
	maxRetryRate = 0.1

	// maxPeriodRatio caps the likelihood ratio of one period, so that it cannot decide alone. If an outage begins in
	// the second in which a new pod gets its first requests, only that pod looks broken: the others have already
	// answered most of theirs.
	maxPeriodRatio = 300
	// minPeriodRequests is how many requests to other revisions make a period. A period is longer than a second only
	// with little traffic.
	minPeriodRequests = 5
	// minOverlap is how many requests the new revision must have served beside others until the past is ignored.
	minOverlap = 20
	// minRecent is the fewest last requests of other revisions that can show the start of an outage.
	minRecent = 3
	// minPastFactor is by how much an error rate must exceed that of the past, beside minExcess.
	minPastFactor = 2
	// minStickyClients is how many sticky clients must have failures until their requests count.
	minStickyClients = 5

	// A revision serves nobody if fewer than one of clientsPerServed clients has had any success, minMissRate of its
	// requests have none, and that has lasted minMissSeconds.
	clientsPerServed = 4
	minMissRate      = 0.9
	minMissSeconds   = 5

	// maxHangSeconds is how long a revision may answer nothing while the others do.
	maxHangSeconds = 30
	// minHanging is how many of its requests must be open then, and minAnswered how many the others must have served.
	minHanging  = 5
	minAnswered = 5
	// proofSeconds is how long a pod that was slow to listen gets to answer proofRequests.
	proofSeconds  = 5
	proofRequests = 20
	// recentSeconds is the number of last seconds that show how the other revisions do now.
	recentSeconds = 10
)

// Rollout is what the verdict needs to know about a rollout. Ages are seconds before now, like api.ResponseCount.Age.
type Rollout struct {
	Revision string
	// StartAge is the age of its start. Earlier requests to its revision belong to an earlier attempt.
	StartAge int

	// Healthy is the revision of the last complete rollout. It was the declared one from HealthyAge until ChangedAge.
	Healthy                string
	HealthyAge, ChangedAge int

	// HasOthers is true while a pod of another revision is ready.
	HasOthers bool
	// StopsFirst is true if old pods stop before their replacements start.
	StopsFirst bool
	// IsUnchecked is true without a health check. Pods then get requests before they listen, so only
	// MaxRefusingSeconds limits their refused connections.
	IsUnchecked bool
	// IsRetry is true if the other pods run the same version, which has failed this verdict.
	IsRetry bool
	// MaxRefusingSeconds is how long a pod may refuse all connections to a port.
	MaxRefusingSeconds int
	// MaxWarmingSeconds is how long a pod may answer only 503.
	MaxWarmingSeconds int
	// ServesFrontPage is true if the revision has served the front page of a route.
	ServesFrontPage bool
}

// Basis is what a verdict rests on.
type Basis int

const (
	Concurrent Basis = iota // requests to all revisions in the same seconds
	Past                    // earlier requests to the last healthy revision
	Refusing                // a pod that refuses connections
	Hanging                 // pods that have answered no request
	Retry                   // its own error rate, since the others are known to be broken
	Warming                 // a pod that has answered only 503
	Misses                  // like Concurrent, but each request without success counts as failed
	Failing                 // its own error rate, which only makes it doubtful
)

// Comparison is the verdict about a rollout, with its evidence.
type Comparison struct {
	Level       Level
	IsDoubtful  bool // the evidence deserves a warning, also at the level NoWorse
	Basis       Basis
	New, Others api.ResponseCount
	Example     api.FailedRequest // of the new revision
	Silence     api.Silence       // of the new revision
	Total       api.ResponseCount // of the new revision, with its pinned requests
}

// Compare returns whether the revision of a rollout fails more requests than the others. items are those of its app.
func Compare(ro Rollout, items []api.Responses) Comparison {
	var own, others, past timeline
	var ownItem api.Responses
	var othersSilence api.Silence

	for _, item := range items {
		switch item.Revision {
		case ro.Revision:
			own.add(item.Seconds, 0, ro.StartAge)
			ownItem = item
		case "":
			// Requests without a revision found no ready pod. They show an outage of the healthy revision only while
			// that was the declared one. Earlier and later ones fell into the downtime of rollouts.
			past.add(item.Seconds, ro.ChangedAge+1, ro.HealthyAge)
		case ro.Healthy:
			past.add(item.Seconds, 0, len(past))
			fallthrough
		default:
			others.add(item.Seconds, 0, len(others))
			othersSilence = othersSilence.Plus(item.Silence)
		}
	}

	if othersSilence.WarmingSeconds > 0 { // those 503 are in no count
		ownItem.Silence.WarmingSeconds = 0
	}

	// This needs the refused connections, which the next step removes.
	bySilence := judgeSilence(ro, ownItem.Silence, own.withPinned(), others.withPinned())

	if ro.IsUnchecked {
		own.omitRefusals()
		others.omitRefusals()
		past.omitRefusals()
	}

	// A problem that judgeSilence has found wins, unless the requests give a worse verdict.
	c := compareErrors(ro, &own, &others, &past)
	c.Example = ownItem.LastFailure

	byMisses := compareSuccesses(ro, own, others)
	if byMisses.Level > c.Level || (byMisses.IsDoubtful && c.Level == NoWorse) {
		c = byMisses
		c.Example = cmp.Or(ownItem.LastMiss, ownItem.LastFailure)
	}

	if bySilence.Level != NoWorse && bySilence.Level >= c.Level {
		c.Level, c.Basis = bySilence.Level, bySilence.Basis
	}

	c.Silence = ownItem.Silence
	c.Total = own.withPinned().sum(len(own))

	// The route is failing, whichever revision is to blame. Beside a front page that works, one path may be a scanner's.
	isSpread := max(countBits(c.Total.FailedPaths), countBits(c.Total.FailedClients)) >= minSpread
	if c.Level == NoWorse && 2*c.Total.Failed > c.Total.Requests && (isSpread || !ro.ServesFrontPage) {
		c.IsDoubtful, c.Basis, c.Example = true, Failing, ownItem.LastFailure
	}

	return c
}

// judgeSilence returns the verdict about new pods that do not answer, or have only just begun to.
func judgeSilence(ro Rollout, silence api.Silence, own, others *timeline) Comparison {
	all, recent := own.sum(len(own)), others.sum(recentSeconds)
	answers := all.Requests - all.Refused

	// A port on which no version listens is no fault of this one. The window reaches back from the newest request to
	// the others, because their pods may have stopped since.
	newest := max(0, slices.IndexFunc(others[:], hasRequests))
	last := others.sum(newest + recentSeconds)
	isNewRefusal := silence.RefusingSeconds > 0 && last.Refused == 0

	// If a dependency hangs, the others answer nothing either.
	hangsAlone := silence.Hanging > 0 && answers == 0 && recent.Requests-recent.Failed >= minAnswered

	var c Comparison

	// The others fail too if a dependency is down, and then a release must be able to go out. With any other answer,
	// this may be one client that has an edge for itself, and asks for a page that is always unavailable.
	warmsAlone := silence.WarmingSeconds > 0 && answers == 0 && 2*last.Failed <= last.Requests

	switch {
	case warmsAlone && silence.WarmingSeconds > ro.MaxWarmingSeconds:
		c.Level, c.Basis = Worse, Warming
	case isNewRefusal && silence.RefusingSeconds > ro.MaxRefusingSeconds:
		c.Level, c.Basis = Worse, Refusing
	case hangsAlone && silence.HangingSeconds > maxHangSeconds && silence.Hanging >= minHanging:
		c.Level, c.Basis = Worse, Hanging
	case warmsAlone:
		c.Level, c.Basis = Suspicious, Warming
	case isNewRefusal:
		c.Level, c.Basis = Suspicious, Refusing
	case hangsAlone:
		c.Level, c.Basis = Suspicious, Hanging
	case own.sum(proofSeconds).Refused > 0 && answers < proofRequests && recent.Refused == 0:
		// A new pod has only just begun to listen. The rollout's wait (update.healthy_for) has run while the pod was
		// starting, so the rollout would otherwise go on before the pod has served requests.
		c.Level, c.Basis = Suspicious, Refusing
	}

	return c
}

// compareErrors returns the verdict about the error rate of the new revision.
func compareErrors(ro Rollout, own, others, past *timeline) Comparison {
	if ro.IsRetry {
		return judgeRetry(own.withPinned().sum(len(own)))
	}

	// One client could stick to a new pod, and send it requests that would fail everywhere.
	all := own.sum(len(own))
	ownSample, othersSample := own, others

	if countBits(all.StickyFailedClients) >= minStickyClients {
		ownSample, othersSample = own.withSticky(), others.withSticky()
	}

	c := compareConcurrent(ownSample, othersSample)

	// The past cannot tell a worse revision from an outage that has just begun. So it decides only where old pods stop
	// first. While others serve, it can only raise suspicion: their next requests will show which it is. After the last
	// old pod of any other rollout, it is ignored, because it rolled back too many good releases (decision 111).
	isPastUseful := ro.HasOthers || ro.StopsFirst
	if c.Level == Worse || c.New.Requests >= minOverlap || !isPastUseful {
		return c
	}

	// That comparison is no random sample anyway, so pinned requests count. They show that others have served, too.
	withPast := compareWithPast(own.withPinned(), past.withPinned())

	// A client can save its broken requests for the new pod. So the failures must reach several clients, if the site
	// has them.
	isSpread := countBits(all.FailedClients) >= min(minSpread, countBits(all.Clients))

	if ro.HasOthers || all.Pinned >= minOverlap || !isSpread {
		withPast.Level = min(withPast.Level, Suspicious)
	}

	if withPast.Level > c.Level {
		return withPast
	}

	return c
}

// compareSuccesses returns whether the new revision serves almost nobody, while the others serve most requests.
//
// One client can drown all successes in requests for pages that the release has removed or closed. So a rollback takes
// several clients without any success, or all clients of a site that has no front page. Anything less is only a doubt.
func compareSuccesses(ro Rollout, own, others timeline) Comparison {
	all := own.sum(len(own))
	if all.Missed == 0 {
		return Comparison{}
	}

	oldestMiss := 0

	for age := range own {
		if own[age].Missed > 0 {
			oldestMiss = age
		}

		own[age].Failed += own[age].Missed
		others[age].Failed += others[age].Missed
	}

	c := compareConcurrent(&own, &others)
	if errorRate(c.New) < minMissRate || 2*c.Others.Failed >= c.Others.Requests {
		return Comparison{}
	}

	hasAllClients := others.sum(len(others)).Clients&^all.Clients == 0
	isSpread := countBits(all.Clients) >= minSpread || (hasAllClients && !ro.ServesFrontPage)

	c.IsDoubtful = c.Level != NoWorse && c.New.Failed >= minFailed

	switch {
	case clientsPerServed*countBits(all.ServedClients) >= countBits(all.Clients):
		c.Level = NoWorse
	case oldestMiss < minMissSeconds || !isSpread:
		c.Level = min(c.Level, Suspicious)
	}

	c.Basis = Misses

	return c
}

// judgeRetry returns the verdict about a version that has failed before. Compared with itself, it would always pass.
func judgeRetry(own api.ResponseCount) Comparison {
	c := Comparison{Basis: Retry, New: own}

	switch {
	case errorRate(own) < maxRetryRate:
	case own.Failed >= minFailed:
		c.Level = Worse
	default:
		c.Level = Suspicious
	}

	return c
}

// timeline has requests by their age in seconds.
type timeline [api.ResponseSeconds]api.ResponseCount

// add adds the seconds with minAge <= age < maxAge.
func (t *timeline) add(seconds []api.ResponseCount, minAge, maxAge int) {
	for _, s := range seconds {
		if minAge <= s.Age && s.Age < min(maxAge, len(t)) {
			t[s.Age] = t[s.Age].Plus(s)
		}
	}
}

// sum returns the requests of the last seconds.
func (t *timeline) sum(seconds int) (sum api.ResponseCount) {
	for _, s := range t[:min(seconds, len(t))] {
		sum = sum.Plus(s)
	}

	return sum
}

func (t *timeline) omitRefusals() {
	for age, s := range t {
		t[age].Requests -= s.Refused
		t[age].Failed -= s.Refused
		t[age].Refused = 0
	}
}

// withPinned returns a copy whose requests include the pinned ones.
func (t *timeline) withPinned() *timeline {
	all := *t
	for age, s := range t {
		all[age].Requests += s.Pinned
		all[age].Failed += s.PinnedFailed
	}

	return &all
}

// withSticky returns a copy in which the few that count of the sticky requests stand for all pinned ones.
func (t *timeline) withSticky() *timeline {
	all := *t
	for age, s := range t {
		all[age].Requests += s.Sticky
		all[age].Failed += s.StickyFailed
		all[age].Pinned = 0
	}

	return &all
}

func hasRequests(c api.ResponseCount) bool { return c.Requests > 0 }

func countBits(set int) int { return bits.OnesCount(uint(set)) }

// compareConcurrent compares the requests of the same periods. Sums over the whole rollout would blame the new
// revision for an outage that begins when it has most of the pods (Simpson's paradox).
func compareConcurrent(own, others *timeline) (c Comparison) {
	newest := slices.IndexFunc(others[:], hasRequests)
	if newest < 0 {
		return c
	}

	type period struct{ own, others api.ResponseCount }

	var periods []period
	var p period       // still being filled
	var excess float64 // failures beyond those at the rate of the others

	// Cut the seconds into periods, oldest first. The last one ends with the newest request to the others.
	for age := len(own) - 1; age >= newest; age-- {
		p.own = p.own.Plus(own[age])
		p.others = p.others.Plus(others[age])

		if p.others.Requests < minPeriodRequests && age > newest {
			continue
		}

		if p.own.Requests > 0 {
			periods = append(periods, p)
			excess += float64(p.own.Failed) - float64(p.own.Requests)*errorRate(p.others)
			c.New = c.New.Plus(p.own)
			c.Others = c.Others.Plus(p.others)
		}

		p = period{}
	}

	// With enough requests, the test would also find a difference that is too small for a rollback. Edges randomize
	// only the paths that fail, so the difference is spread over the pinned requests, too.
	both := c.New.Plus(c.Others)
	if excess*float64(both.Requests) < minExcess*float64(c.New.Requests)*float64(both.Requests+both.Pinned) {
		return c
	}

	var test ratioTest
	for _, each := range periods {
		test.add(each.own, each.others, maxPeriodRatio)
	}

	c.Level = test.decide(c.New.Failed + c.New.PinnedFailed)

	return c
}

// compareWithPast compares all requests of the new revision with the last minutes of the healthy one.
func compareWithPast(own, past *timeline) Comparison {
	c := Comparison{Basis: Past}

	// The baseline is the healthy revision's highest error rate in any window that ends now. An average would hide an
	// outage that began shortly before the release, and blame the release that may be its repair.
	worstRecent := 0.0

	for age := range own {
		c.New = c.New.Plus(own[age])
		c.Others = c.Others.Plus(past[age])

		if c.Others.Requests >= minRecent {
			worstRecent = max(worstRecent, errorRate(c.Others))
		}
	}

	if rate := errorRate(c.New); rate > minPastFactor*worstRecent && rate >= worstRecent+minExcess {
		var test ratioTest
		test.add(c.New, c.Others, math.Inf(1)) // the only period must be able to decide
		c.Level = test.decide(c.New.Failed)
	}

	return c
}

func errorRate(c api.ResponseCount) float64 { return float64(c.Failed) / float64(max(c.Requests, 1)) }
