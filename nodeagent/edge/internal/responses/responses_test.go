package responses

import (
	"math/bits"
	"net/netip"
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

func TestFailuresAfterGoodAnswersAreCounted(t *testing.T) {
	route := api.Routes.Ref("shop", "web")
	client, visitor := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	refused := Delivery{Result: api.RequestResult{Kind: api.ResultRefused, Status: 404}}

	// A letter is a request: good, good at another app, good for a visitor, 404 or failed.
	requests := map[rune]Request{
		'g': {Client: client, Delivery: Delivery{App: "pay"}},
		'o': {Client: client, Delivery: Delivery{App: "cart"}},
		'v': {Client: visitor, Delivery: Delivery{App: "pay"}},
		'4': {Client: client, Delivery: refused},
		'F': {Client: client, Delivery: Delivery{App: "pay"}, Outcome: Failed},
	}

	for name, c := range map[string]struct {
		letters string
		want    int
	}{
		"one of three paths fails":     {"ggFggFggF", 3},
		"the path of one app fails":    {"ooFooFooF", 3},
		"a caller among visitors":      {"gvFgvFgvF", 3},
		"a scanner":                    {"g44F4g4F4F", 0},
		"a scanner among visitors":     {"vFvFvF", 0},
		"a bot gets / and then errors": {"gFFFFF", 1},
	} {
		t.Run(name, func(t *testing.T) {
			var h History

			for _, letter := range c.letters {
				req := requests[letter]
				req.At = time.Now()
				h.Add(route, req.Delivery.App, req)
			}

			got := map[string]int{}

			for _, item := range h.Read(api.ResponsesQuery{Objects: []api.Ref{route}}).Items {
				for _, s := range item.Seconds {
					got[item.App] += s.AfterSuccess
				}
			}

			if got["pay"] != c.want || got["cart"] != 0 {
				t.Errorf("got %v, want %d for pay", got, c.want)
			}
		})
	}
}

func TestRouteIsNamedIfOneOfItsAppsFails(t *testing.T) {
	var h History

	route := api.Routes.Ref("shop", "web")
	for range 100 {
		h.Add(route, "cart", Request{At: time.Now()})
	}

	for _, app := range []string{"pay", "search"} {
		h.Add(route, app, Request{At: time.Now(), Outcome: Failed, Example: api.FailedRequest{Method: "GET"}})
	}

	if got := h.Read(api.ResponsesQuery{ListFailing: true}).Failing; len(got) != 1 || got[0] != route {
		t.Errorf("got the failing routes %v, want only %s", got, route)
	}
}
