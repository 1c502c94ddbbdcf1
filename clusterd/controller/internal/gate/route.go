package gate

import (
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// JudgeRoute returns whether most requests of a route fail, and the requests on which that rests. seconds has the
// counts per second, newest first. A route that was failing remains so while more than a quarter of its requests fail,
// so that an error rate near half does not flap.
func JudgeRoute(seconds []api.ResponseCount, wasFailing bool) (isFailing bool, sum api.ResponseCount) {
	newestFailure, oldestFailure := 0, 0

	for _, s := range seconds {
		// A route is judged by its last api.RouteSeconds, or by as many more as it takes to have enough requests.
		// After a repair, the older failures would keep it failing until they have left that window.
		isRepaired := s.Age >= int(shortWait.Seconds()) && sum.Failed == 0
		if sum.Requests >= 2*minRequests && (isRepaired || s.Age >= api.RouteSeconds) {
			break
		}

		if s.Failed > 0 && sum.Failed == 0 {
			newestFailure = s.Age
		}

		if s.Failed > 0 {
			oldestFailure = s.Age
		}

		sum = sum.Plus(s)
	}

	if wasFailing {
		return 4*sum.Failed > sum.Requests, sum
	}

	isMost := isMostlyFailing(sum) && sum.Failed >= minRequests
	isLasting := oldestFailure-newestFailure >= api.RouteSeconds/2 // a burst is no outage
	isSpread := max(countBits(sum.FailedPaths), countBits(sum.FailedClients)) >= minSpread

	return isMost && isLasting && isSpread, sum
}
