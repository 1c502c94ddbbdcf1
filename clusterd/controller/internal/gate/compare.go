package gate

import (
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// A revision fails if it has minRequests failures, its error rate is higher by minExcess, and that is
	// conclusiveRatio times as likely for a worse revision as for an equal one. Fewer requests than minRequests show
	// nothing elsewhere, either.
	minRequests     = 5
	minExcess       = 0.05
	conclusiveRatio = 10_000

	// maxPeriodRatio caps the likelihood ratio of one period, so that it cannot decide alone. If an outage begins in
	// the second in which a new pod gets its first requests, only that pod looks broken: the others have already
	// answered most of theirs.
	maxPeriodRatio = 300

	// minSpread is how many clients must have failures. One that repeats a path may be a scanner that has found a bug.
	minSpread = 3
)

// traffic has the requests of an app, as the edges have counted them.
type traffic struct {
	own, others timeline // of the new revision, and of all others
	healthy     timeline // of the last healthy revision
	age         int      // number of seconds that count of the new revision

	examples             api.Responses // of the new revision
	areOthersUnavailable bool
}

func sortTraffic(items []api.Responses, revision, healthy string, age int) *traffic {
	t := &traffic{age: age}

	for _, item := range items {
		switch item.Revision {
		case "": // edges of earlier builds report the requests that have found no ready pod
		case revision:
			t.own.add(item.Seconds, age)
			t.examples = item
		case healthy:
			t.healthy.add(item.Seconds, len(t.healthy))
			fallthrough
		default:
			t.others.add(item.Seconds, len(t.others))
			t.areOthersUnavailable = t.areOthersUnavailable || item.UnavailableSeconds > 0
		}
	}

	return t
}

// judgeAvailability returns the verdict about new pods that refuse connections, hang, or answer only 503. Those
// requests are in no count, unless they time out.
func (t *traffic) judgeAvailability(hasOldPod bool, limit time.Duration) Verdict {
	unavailableFor := time.Duration(t.examples.UnavailableSeconds) * time.Second

	// If a dependency is down, the others fail too, and a release must be able to go out. Their pods may have stopped
	// since, so the window reaches back from their newest request.
	last := t.others.sum(t.others.findNewest() + int(shortWait.Seconds()))
	if unavailableFor == 0 || t.areOthersUnavailable || isMostlyFailing(last) {
		return Passed
	}

	// If any new pod has served a request, one client may have an edge for itself, and ask for a page that is always
	// unavailable. If old pods answer nothing either, a dependency hangs, or all requests are long polls.
	isAlone := !hasOldPod || t.others.sum(int(longWait.Seconds())/2).Requests >= minRequests
	if own := t.own.sum(len(t.own)); unavailableFor > limit && own.Requests == own.Failed && isAlone {
		return Failed
	}

	return Inconclusive
}

// comparison is a verdict about error rates, with the requests on which it rests.
type comparison struct {
	verdict     Verdict
	own, others api.ResponseCount
}

// compareErrors returns whether the new revision fails more requests than the others.
//
// Spread requests are a random sample, and are compared with each other. Beside the pinned ones, the errors of one
// large caller would weigh more on the revision that happens to have fewer visitors.
func (t *traffic) compareErrors(hasOldPod bool) comparison {
	ownSpread, ownPinned := t.own.split()
	othersSpread, othersPinned := t.others.split()

	// A visitor stays with one revision, so a bot whose requests would fail anywhere sends them all to one side.
	c := comparePeriods(ownPinned, othersPinned)
	if c.verdict == Failed && (countBits(c.own.FailedClients) < minSpread ||
		comparePeriods(ownPinned.withoutWorstClient(), othersPinned).verdict != Failed) {
		c.verdict = Inconclusive
	}

	if spread := comparePeriods(ownSpread, othersSpread); spread.verdict > c.verdict {
		c = spread
	}

	// On a quiet site, the old pods may have had no request since the new ones began to fail.
	if c.verdict == Passed && hasOldPod && isMostlyFailing(t.own.sum(t.others.findNewest())) {
		c.verdict = Inconclusive
	}

	return c
}

// comparePeriods compares error rates in periods: runs of seconds in which the others had enough requests to be a
// baseline. Sums over the whole rollout would blame the new revision for an outage that begins when it has most of the
// pods (Simpson's paradox).
func comparePeriods(own, others *timeline) (c comparison) {
	newest := others.findNewest()

	var periods []comparison
	var p comparison   // still being filled
	var excess float64 // failures beyond those at the rate of the others

	// Cut the seconds into periods, oldest first. The last one ends with the newest request to the others.
	for age := len(own) - 1; age >= newest; age-- {
		p.own = p.own.Plus(own[age])
		p.others = p.others.Plus(others[age])

		if p.others.Requests < minRequests && age > newest {
			continue
		}

		if p.own.Requests > 0 {
			periods = append(periods, p)
			excess += float64(p.own.Failed) - float64(p.own.Requests)*errorRate(p.others)
			c.own = c.own.Plus(p.own)
			c.others = c.others.Plus(p.others)
		}

		p = comparison{}
	}

	// With enough requests, the test would also find a difference that is too small for a rollback.
	if excess < minExcess*float64(c.own.Requests) {
		return c
	}

	var test ratioTest
	for _, each := range periods {
		test.add(each.own, each.others, maxPeriodRatio)
	}

	c.verdict = test.decide(c.own.Failed)

	return c
}

// failsClearlyMore compares requests of different times. That cannot tell a worse revision from an outage that has just
// begun, and so is only good for a warning.
func failsClearlyMore(own, before api.ResponseCount) bool {
	if own.Failed < minRequests || errorRate(own) < errorRate(before)+minExcess {
		return false
	}

	var test ratioTest
	test.add(own, before, math.Inf(1))

	return before.Requests < minRequests || test.computeRatio() >= maxPeriodRatio
}

// timeline has requests by their age in seconds.
type timeline [api.ResponseSeconds]api.ResponseCount

// add adds the seconds that are younger than maxAge.
func (t *timeline) add(seconds []api.ResponseCount, maxAge int) {
	for _, s := range seconds {
		if s.Age < min(maxAge, len(t)) {
			t[s.Age] = t[s.Age].Plus(s)
		}
	}
}

// sum returns the requests of the last seconds.
func (t *timeline) sum(seconds int) (sum api.ResponseCount) {
	for _, s := range t[:max(0, min(seconds, len(t)))] {
		sum = sum.Plus(s)
	}

	return sum
}

// findNewest returns the age of the newest request, or the length of the timeline if it has none.
func (t *timeline) findNewest() (age int) {
	for age < len(t) && t[age].Requests == 0 {
		age++
	}

	return age
}

// split returns the requests whose revision chance has chosen, and those of visitors who stay with one.
func (t *timeline) split() (spread, pinned *timeline) {
	spread, pinned = new(timeline), new(*t)

	for age, s := range t {
		spread[age] = api.ResponseCount{Requests: s.Spread, Failed: s.SpreadFailed}
		pinned[age].Requests -= s.Spread
		pinned[age].Failed -= s.SpreadFailed
	}

	return spread, pinned
}

// withoutWorstClient returns a copy without the failures of the client that has them in the most seconds. Edges report
// only who has failed in a second, and not how often. So each other client of such a second keeps one failure.
func (t *timeline) withoutWorstClient() *timeline {
	// If most clients of a second have failures, no single one is to blame.
	isTelling := func(s api.ResponseCount) bool {
		failed := countBits(s.FailedClients)
		return failed < minSpread || 2*failed <= countBits(s.Clients)
	}

	var seconds [bits.UintSize]int // by client

	for _, s := range t {
		for set := uint(s.FailedClients); set != 0 && isTelling(s); set &= set - 1 {
			seconds[bits.TrailingZeros(set)]++
		}
	}

	worst := 1 << slices.Index(seconds[:], slices.Max(seconds[:]))
	rest := *t

	for age, s := range t {
		if s.FailedClients&worst != 0 && isTelling(s) {
			rest[age].Failed = min(countBits(s.FailedClients)-1, s.Failed)
			rest[age].Requests -= s.Failed - rest[age].Failed
		}
	}

	return &rest
}

// countBits returns a lower bound for the size of a set of clients or paths, which has a bit for the hash of each.
func countBits(set int) int { return bits.OnesCount(uint(set)) }

func errorRate(c api.ResponseCount) float64 { return float64(c.Failed) / float64(max(c.Requests, 1)) }

func isMostlyFailing(c api.ResponseCount) bool { return 2*c.Failed > c.Requests }
