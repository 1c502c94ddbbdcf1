package responses

import (
	"math/bits"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestHistoryIsBoundedAndSorted(t *testing.T) {
	var h History

	gone := api.Apps.Ref("shop", "gone")
	web := api.Apps.Ref("shop", "web")
	now := time.Now()

	h.Add(gone, "a", Request{At: now.Add(-time.Hour)})

	for age := 1000; age >= 0; age -= 2 {
		h.Add(web, "a", Request{At: now.Add(-time.Duration(age) * time.Second)})
		h.Add(web, "a", Request{At: now.Add(-time.Duration(age+1) * time.Second)}) // a slow request
	}

	if got := len(h.records[web]["a"].seconds); len(h.records) != 1 || got > api.ResponseSeconds+1 {
		t.Errorf("got %d records and %d seconds, want 1 and about %d", len(h.records), got, api.ResponseSeconds)
	}

	seconds := h.Read(api.ResponsesQuery{Objects: []api.Ref{web}}).Items[0].Seconds
	for i, s := range seconds {
		if s.Age < seconds[max(i-1, 0)].Age || s.Age >= api.ResponseSeconds {
			t.Fatalf("got the age %d at index %d, want rising ages below %d", s.Age, i, api.ResponseSeconds)
		}
	}
}

func sumSeconds(h *History, ref api.Ref) (sum api.ResponseCount) {
	for _, s := range h.Read(api.ResponsesQuery{Objects: []api.Ref{ref}}).Items[0].Seconds {
		sum = sum.Plus(s)
	}

	return sum
}

func TestFailureConcernsSiteIfItsURLHasWorked(t *testing.T) {
	var h History

	route := api.Routes.Ref("shop", "web")
	fail := func(url string) int {
		path, _, _ := strings.Cut(url, "?")
		h.Add(route, "", Request{At: time.Now(), URL: url, Outcome: Failed, Example: api.FailedRequest{Path: path}})

		return bits.OnesCount(uint(sumSeconds(&h, route).FailedPaths))
	}

	h.Add(route, "", Request{At: time.Now(), URL: "/item/1"})

	if got := max(fail("/item/2"), fail("/item/3"), fail("/item/1?id='")); got != 1 {
		t.Errorf("a scanner has failures on %d paths, want 1", got)
	}

	if got := fail("/item/1"); got != hashBits {
		t.Errorf("a URL that has worked counts as %d paths, want all", got)
	}
}
