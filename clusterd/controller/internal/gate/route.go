package gate

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// RouteVerdict is how many requests of a route fail.
type RouteVerdict int

// The verdicts.
const (
	FewFail  RouteVerdict = iota // the route has no problem
	SomeFail                     // more than api.RouteErrorPercent
	MostFail
)

const (
	// failingPeriods is how many periods of api.RouteSeconds in a row must have too many errors. With two, a burst of
	// a second could fall into both.
	failingPeriods = 3
	// A route that was failing is judged by its last repairedSeconds, or by as many more as it takes to have
	// repairedRequests. In fewer requests, an error rate just above the threshold is often half of it by chance.
	repairedSeconds  = 60
	repairedRequests = 400
)

// JudgeRoute returns how many requests of a route fail, and the requests on which that rests. seconds has the counts
// per second, newest first. A verdict stays until the error rate is down to half of its threshold, so that a rate
// near the threshold does not flap.
func JudgeRoute(seconds []api.ResponseCount, was RouteVerdict) (RouteVerdict, api.ResponseCount) {
	seconds = dropEndedOutage(seconds)

	if fails, sum := failsMostly(seconds, was == MostFail); fails {
		return MostFail, sum
	}

	if fails, sum := keepsFailing(seconds); fails {
		return SomeFail, sum
	}

	sum, _ := sumPeriod(seconds, repairedSeconds, repairedRequests)
	if was != FewFail && api.ExceedsRouteErrors(2*sum.Failed, sum.Requests) {
		return SomeFail, sum
	}

	return FewFail, sum
}

// sumPeriod returns the sum of the first seconds, and the others. It takes those before an age, and as many more as it
// takes to have enough requests.
func sumPeriod(seconds []api.ResponseCount, age, requests int) (sum api.ResponseCount, older []api.ResponseCount) {
	for len(seconds) > 0 && (seconds[0].Age < age || sum.Requests < requests) {
		sum = sum.Plus(seconds[0])
		seconds = seconds[1:]
	}

	return sum, seconds
}

// dropEndedOutage returns the seconds since most requests last failed, if none has failed for shortWait after that.
// The failures of the outage would keep a repaired route failing for minutes.
func dropEndedOutage(seconds []api.ResponseCount) []api.ResponseCount {
	var clean api.ResponseCount // the requests between two failures. Its age is that of the newer failure

	for i, s := range seconds {
		if s.Failed == 0 {
			clean = clean.Plus(s)
			continue
		}

		if clean.Requests >= 2*minRequests && s.Age-clean.Age >= int(shortWait.Seconds()) {
			if before, _ := sumPeriod(seconds[i:], s.Age+api.RouteSeconds, 2*minRequests); isMostlyFailing(before) {
				return seconds[:i]
			}
		}

		clean = api.ResponseCount{Age: s.Age}
	}

	return seconds
}

// failsMostly reports whether most requests of the last period have failed, and returns them.
func failsMostly(seconds []api.ResponseCount, didBefore bool) (bool, api.ResponseCount) {
	sum, older := sumPeriod(seconds, api.RouteSeconds, 2*minRequests)
	if didBefore {
		return 4*sum.Failed > sum.Requests, sum
	}

	if !isMostlyFailing(sum) || sum.Failed < minRequests {
		return false, sum
	}

	isClean := func(s api.ResponseCount) bool { return s.Failed == 0 }
	failures := slices.DeleteFunc(slices.Clone(seconds[:len(seconds)-len(older)]), isClean)

	isLasting := failures[len(failures)-1].Age-failures[0].Age >= api.RouteSeconds/2 // a burst is no outage
	isSpread := max(countBits(sum.FailedPaths), countBits(sum.FailedClients)) >= minSpread

	return isLasting && isSpread, sum
}

// keepsFailing reports whether too many requests have failed in each of the last periods, and returns them.
func keepsFailing(seconds []api.ResponseCount) (_ bool, sum api.ResponseCount) {
	for range failingPeriods {
		if len(seconds) == 0 {
			return false, sum
		}

		var period api.ResponseCount

		period, seconds = sumPeriod(seconds, seconds[0].Age+api.RouteSeconds, 2*minRequests)
		sum = sum.Plus(period)

		// On a small site, one scanner easily provokes that many errors, and on many paths. It gets a good answer
		// now and then, too, so the failures after one must be too many by themselves.
		hitsVisitors := period.Unprovoked > 0 || countBits(period.FailedClients) >= minSpread ||
			api.ExceedsRouteErrors(period.AfterSuccess, period.Requests)
		if !hitsVisitors || !api.ExceedsRouteErrors(period.Failed, period.Requests) {
			return false, sum
		}
	}

	return sum.Failed >= 2*minRequests, sum
}
