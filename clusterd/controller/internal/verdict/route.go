package verdict

import (
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// A route is judged by its last api.RouteSeconds, or by as many more as it takes to have routeRequests.
	routeRequests = 10
	// minRouteFailed is the fewest failed requests that can be an outage.
	minRouteFailed = 5
	// minFailingSeconds is how long failures must last. A burst is no outage.
	minFailingSeconds = 15
	// minSpread is how many paths or clients must have failures. One client that repeats one path may be a scanner
	// that has found a bug.
	minSpread = 3
	// recoverySeconds is how long a busy route must be free of failures to count as repaired.
	recoverySeconds = 10
)

// JudgeRoute returns whether most requests of a route fail, and the requests on which that rests. seconds has the
// counts per second, newest first. A route that was failing remains so while more than a quarter of its requests fail,
// so that an error rate near half does not flap.
func JudgeRoute(seconds []api.ResponseCount, wasFailing bool) (isFailing bool, sum api.ResponseCount) {
	newestFailure, oldestFailure := 0, 0

	for _, s := range seconds {
		// After a repair, the older failures would keep the route failing until they have left the window.
		isRepaired := s.Age >= recoverySeconds && sum.Failed == 0 && sum.Requests >= routeRequests
		if isRepaired || (s.Age >= api.RouteSeconds && sum.Requests >= routeRequests) {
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

	isMost := 2*sum.Failed > sum.Requests && sum.Failed >= minRouteFailed
	isLasting := oldestFailure-newestFailure >= minFailingSeconds
	isSpread := max(countBits(sum.FailedPaths), countBits(sum.FailedClients)) >= minSpread

	return isMost && isLasting && isSpread, sum
}
