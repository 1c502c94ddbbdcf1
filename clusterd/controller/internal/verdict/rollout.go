// Package verdict judges rollouts and routes by the results of their requests. All functions are pure.
//
// decisions/0111-releases-are-judged-by-requests.md has the reasons for the method, and what it cannot see.
package verdict

import (
	"math"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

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

	// maxPeriodRatio is the most evidence of one period. If an outage begins within the second in which a new pod
	// gets its first requests, the others have answered most of theirs before it. That must not decide alone.
	maxPeriodRatio = 300
	// minPeriodRequests is how many requests to other revisions make a period. A period is longer than a second only
	// with little traffic.
	minPeriodRequests = 5
	// minOverlap is the number of requests beside other revisions with which their earlier ones are not needed.
	minOverlap = 20
	// minRecent is the fewest last requests of other revisions that can show the start of an outage.
	minRecent = 3
)

// Rollout is what the verdict needs to know about one. Ages are in seconds, like api.ResponseCount.Age.
type Rollout struct {
	Revision string
	// StartAge is the age of its start. Earlier requests to its revision belong to an earlier attempt.
	StartAge int
	// HealthyAge is the age of the end of the last complete rollout. Earlier failures may be those of a bad release.
	HealthyAge int
	// HasOthers is true while a pod of another revision is ready.
	HasOthers bool
	// StopsFirst is true if old pods stop before their replacements start.
	StopsFirst bool
	// IsUnchecked is true without a health check. Pods then get requests before they listen, so refused connections
	// count only if no response has followed.
	IsUnchecked bool
	// MayBeStarting is true while such refusals are not conclusive yet.
	MayBeStarting bool
}

// Comparison is the verdict about a rollout, with the requests on which it rests.
type Comparison struct {
	Level       Level
	New, Others api.ResponseCount
	IsWithPast  bool              // Others has requests from before the new pods got theirs
	Example     api.FailedRequest // of the new revision
}

// Compare returns whether the revision of a rollout fails more requests than the others. items are those of its app.
func Compare(ro Rollout, items []api.Responses) Comparison {
	var own, others timeline
	var example api.FailedRequest

	for _, item := range items {
		switch item.Revision {
		case ro.Revision:
			own.add(item.Seconds, 0, ro.StartAge)
			example = item.LastFailure
		case "": // without a ready pod. Later ones are the gap that the rollout itself has made
			others.add(item.Seconds, ro.StartAge+1, ro.HealthyAge)
		default:
			others.add(item.Seconds, 0, max(ro.HealthyAge, ro.StartAge))
		}
	}

	if ro.IsUnchecked {
		own.forgiveRefusals()
	}

	c := compareConcurrent(&own, &others)

	// The past cannot tell a worse revision from an outage that has just begun. So it decides only where the revisions
	// do not serve together. Elsewhere, the next requests to the others will show which it is.
	isPastUseful := ro.HasOthers || ro.StopsFirst
	if c.Level != Worse && c.New.Requests < minOverlap && isPastUseful {
		past := compareWithPast(&own, &others)
		if ro.HasOthers {
			past.Level = min(past.Level, Suspicious)
		}

		if past.Level > c.Level {
			c = past
		}
	}

	if ro.MayBeStarting && c.New.Refused > 0 {
		c.Level = min(c.Level, Suspicious)
	}

	c.Example = example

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

// forgiveRefusals removes the refused connections that a pod has followed with a response.
func (t *timeline) forgiveRefusals() {
	hasAnswered := false
	for age, s := range t {
		hasAnswered = hasAnswered || s.Requests > s.Refused
		if hasAnswered {
			t[age] = api.ResponseCount{Requests: s.Requests - s.Refused, Failed: s.Failed - s.Refused}
		}
	}
}

// compareConcurrent compares the requests of the same periods. Sums over the whole rollout would blame the new
// revision for an outage that begins when it has most of the pods (Simpson's paradox).
func compareConcurrent(own, others *timeline) (c Comparison) {
	newest := slices.IndexFunc(others[:], func(s api.ResponseCount) bool { return s.Requests > 0 })
	if newest < 0 {
		return c
	}

	var (
		test           ratioTest
		excess         float64 // failures beyond those at the rate of the others
		mine, baseline api.ResponseCount
	)

	for age := len(own) - 1; age >= newest; age-- {
		mine = mine.Plus(own[age])
		baseline = baseline.Plus(others[age])

		if baseline.Requests < minPeriodRequests && age > newest {
			continue
		}

		if mine.Requests > 0 {
			test.add(mine, baseline, maxPeriodRatio)
			excess += float64(mine.Failed) - float64(mine.Requests)*errorRate(baseline)
			c.New = c.New.Plus(mine)
			c.Others = c.Others.Plus(baseline)
		}

		mine = api.ResponseCount{}
		baseline = api.ResponseCount{}
	}

	if excess >= minExcess*float64(c.New.Requests) {
		c.Level = test.decide(c.New.Failed)
	}

	return c
}

// compareWithPast compares all requests of the new revision with the last minutes of the others.
func compareWithPast(own, others *timeline) Comparison {
	c := Comparison{IsWithPast: true}

	// The last requests show an outage that has begun shortly before the release, which may be its repair.
	worstRecent := 0.0

	for age := range own {
		c.New = c.New.Plus(own[age])
		c.Others = c.Others.Plus(others[age])

		if c.Others.Requests >= minRecent {
			worstRecent = max(worstRecent, errorRate(c.Others))
		}
	}

	if rate := errorRate(c.New); rate > 2*worstRecent && rate >= worstRecent+minExcess {
		var test ratioTest
		test.add(c.New, c.Others, math.Inf(1))
		c.Level = test.decide(c.New.Failed)
	}

	return c
}

func errorRate(c api.ResponseCount) float64 { return float64(c.Failed) / float64(max(c.Requests, 1)) }
