package gate

import (
	"math"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// oddsRatios are the alternatives: by how much the odds of a failure are higher for a worse revision.
var oddsRatios = [...]float64{2, 8, 64, 4096}

// maxSample bounds the requests of the new revision that count in one period, and so the time to compute it.
const maxSample = 200

// ratioTest is a mixture sequential probability ratio test (Robbins 1970) over 2×2 tables, one for each period. Like
// Fisher's exact test it takes the number of failures as given, so the common error rate may change between periods.
// Unlike a p-value it may be read at any time: for equal revisions, the chance that the ratio ever reaches n is at
// most 1/n (Ville's inequality). The zero value has no evidence.
type ratioTest struct {
	logRatios [len(oddsRatios)]float64 // logarithm of the likelihood ratio so far, for each of oddsRatios
}

// add adds one period, whose likelihood ratio counts as at most maxRatio.
// The limit keeps one unlucky period from deciding alone. own has the requests of the new revision.
func (t *ratioTest) add(own, others api.ResponseCount, maxRatio float64) {
	if own.Requests > maxSample {
		own.Failed = own.Failed * maxSample / own.Requests
		own.Requests = maxSample
	}

	// If the revisions are equal, the failures that fall to the new one have a hypergeometric distribution. A worse
	// revision makes k of them oddsRatio^k times as likely, divided by the mean of that factor.
	var inverseRatios [len(oddsRatios)]float64 // that mean, divided by the factor of the actual failures

	failed := own.Failed + others.Failed
	total := logChoose(own.Requests+others.Requests, failed)

	for k := max(0, failed-others.Requests); k <= min(failed, own.Requests); k++ {
		logChance := logChoose(own.Requests, k) + logChoose(others.Requests, failed-k) - total
		for i, odds := range oddsRatios {
			inverseRatios[i] += math.Exp(logChance + float64(k-own.Failed)*math.Log(odds))
		}
	}

	for i, inverse := range inverseRatios {
		t.logRatios[i] -= math.Log(max(inverse, 1/maxRatio))
	}
}

// computeRatio returns how much likelier the failures so far are for a worse revision than for an equal one.
func (t *ratioTest) computeRatio() (ratio float64) {
	for _, logRatio := range t.logRatios {
		ratio += math.Exp(logRatio) / float64(len(oddsRatios))
	}

	return ratio
}

// decide returns the verdict about a revision with a higher error rate, and this number of failures.
func (t *ratioTest) decide(failed int) Verdict {
	switch ratio := t.computeRatio(); {
	case ratio >= conclusiveRatio && failed >= minRequests:
		return Failed
	case ratio > 1.01: // without evidence the ratio is 1, apart from rounding errors
		return Inconclusive
	}

	return Passed
}

// logChoose returns the logarithm of the binomial coefficient.
func logChoose(n, k int) float64 {
	logFactorial := func(n int) float64 {
		value, _ := math.Lgamma(float64(n) + 1)
		return value
	}

	return logFactorial(n) - logFactorial(k) - logFactorial(n-k)
}
