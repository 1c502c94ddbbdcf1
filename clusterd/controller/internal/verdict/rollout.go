// Package verdict judges rollouts and routes by the results of their requests. All functions are pure.
//
// decisions/0111-releases-are-judged-by-requests.md has the reasons for the method, and what it cannot see.
package verdict

import (
	"math"
	"math/bits"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Edges, the ingress proxies on the nodes, count requests by revision and second. Compare sorts them into three
// timelines: "own" for the new revision, "others" for all other revisions, and "past" for the last healthy one. It
// makes two checks, and the worse result counts:
//   - judgeSilence looks for new pods that refuse connections or answer nothing.
//   - compareErrors compares the error rate with that of the others in the same seconds. If too few requests overlap,
//     it may fall back to the past.
//
// Error rates are compared in periods: runs of seconds in which the others had enough requests to be a baseline. Each
// period gives a likelihood ratio, which says how much likelier its failures are for a worse revision than for an equal
// one. ratioTest multiplies the ratios of all periods.
//
// A sticky request follows a cookie to its pod, so the edge has not chosen its revision at random. A refusal is a
// connection that a pod has refused. Sets of clients and paths are bit masks of their hashes.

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
}

// Basis is what a verdict rests on.
type Basis int

const (
	Concurrent Basis = iota // requests to all revisions in the same seconds
	Past                    // earlier requests to the last healthy revision
	Refusing                // a pod that refuses connections
	Hanging                 // pods that have answered no request
	Retry                   // its own error rate, since the others are known to be broken
)

// Comparison is the verdict about a rollout, with its evidence.
type Comparison struct {
	Level       Level
	Basis       Basis
	New, Others api.ResponseCount
	Example     api.FailedRequest // of the new revision
	Silence     api.Silence       // of the new revision
}

// Compare returns whether the revision of a rollout fails more requests than the others. items are those of its app.
func Compare(ro Rollout, items []api.Responses) Comparison {
	var own, others, past timeline
	var ownItem api.Responses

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
		}
	}

	// This needs the refused connections and the separate sticky requests, which the next steps change.
	bySilence := judgeSilence(ro, ownItem.Silence, &own, &others)

	if ro.IsUnchecked {
		own.omitRefusals()
		others.omitRefusals()
		past.omitRefusals()
	}

	// One client could stick to a new pod, and send it requests that would fail everywhere.
	if countBits(own.sum(len(own)).StickyFailedClients) >= minStickyClients {
		own.includeSticky()
		others.includeSticky()
	}

	// The comparison with the past is no random sample anyway, so its sticky requests always count.
	past.includeSticky()

	// A problem that judgeSilence has found wins, unless the error rate gives a worse verdict.
	c := compareErrors(ro, &own, &others, &past)
	if bySilence.Level != NoWorse && bySilence.Level >= c.Level {
		c = bySilence
	}

	c.Example = ownItem.LastFailure
	c.Silence = ownItem.Silence

	return c
}

// judgeSilence returns the verdict about new pods that do not answer, or have only just begun to.
func judgeSilence(ro Rollout, silence api.Silence, own, others *timeline) Comparison {
	all, recent := own.sum(len(own)), others.sum(recentSeconds)
	answers := all.Requests + all.Sticky - all.Refused // Requests includes refusals, but no sticky requests yet

	// A port on which no version listens is no fault of this one. The window reaches back from the newest request to
	// the others, because their pods may have stopped since.
	newest := max(0, slices.IndexFunc(others[:], hasRequests))
	isNewRefusal := silence.RefusingSeconds > 0 && others.sum(newest+recentSeconds).Refused == 0

	// If a dependency hangs, the others answer nothing either.
	hangsAlone := silence.Hanging > 0 && answers == 0 && recent.Requests-recent.Failed >= minAnswered

	c := Comparison{New: all, Others: recent}

	switch {
	case isNewRefusal && silence.RefusingSeconds > ro.MaxRefusingSeconds:
		c.Level, c.Basis = Worse, Refusing
	case hangsAlone && silence.HangingSeconds > maxHangSeconds && silence.Hanging >= minHanging:
		c.Level, c.Basis = Worse, Hanging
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
		return judgeRetry(own.sum(len(own)))
	}

	c := compareConcurrent(own, others)

	// The past cannot tell a worse revision from an outage that has just begun. So it decides only where old pods stop
	// first. While others serve, it can only raise suspicion: their next requests will show which it is. After the last
	// old pod of any other rollout, it is ignored, because it rolled back too many good releases (decision 111).
	isPastUseful := ro.HasOthers || ro.StopsFirst
	if c.Level == Worse || c.New.Requests >= minOverlap || !isPastUseful {
		return c
	}

	withPast := compareWithPast(own, past)
	if ro.HasOthers {
		withPast.Level = min(withPast.Level, Suspicious)
	}

	if withPast.Level > c.Level {
		return withPast
	}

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

func (t *timeline) includeSticky() {
	for age, s := range t {
		t[age].Requests += s.Sticky
		t[age].Failed += s.StickyFailed
		t[age].FailedClients |= s.StickyFailedClients
	}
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

	// With enough requests, the test would also find a difference that is too small for a rollback.
	if excess < minExcess*float64(c.New.Requests) {
		return c
	}

	var test ratioTest
	for _, each := range periods {
		test.add(each.own, each.others, maxPeriodRatio)
	}

	c.Level = test.decide(c.New.Failed)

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

	// Nothing is random here: a client can save its broken requests for the new pod. So the failures must reach
	// several clients, if the site has them.
	isSpread := countBits(c.New.FailedClients) >= min(minSpread, countBits(c.New.Clients))

	if rate := errorRate(c.New); isSpread && rate > minPastFactor*worstRecent && rate >= worstRecent+minExcess {
		var test ratioTest
		test.add(c.New, c.Others, math.Inf(1)) // the only period must be able to decide
		c.Level = test.decide(c.New.Failed)
	}

	return c
}

func errorRate(c api.ResponseCount) float64 { return float64(c.Failed) / float64(max(c.Requests, 1)) }
