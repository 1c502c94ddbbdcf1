package responses

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestHistoryIsBoundedAndSorted(t *testing.T) {
	var h History

	gone := api.Apps.Ref("shop", "gone")
	web := api.Apps.Ref("shop", "web")
	now := time.Now()

	h.Add(gone, "a", now.Add(-time.Hour), nil)

	for age := 1000; age >= 0; age -= 2 {
		h.Add(web, "a", now.Add(-time.Duration(age)*time.Second), nil)
		h.Add(web, "a", now.Add(-time.Duration(age+1)*time.Second), &Failure{}) // a slow request
	}

	if got := len(h.records[key{web, "a"}].seconds); len(h.records) != 1 || got > api.ResponseSeconds+1 {
		t.Errorf("got %d records and %d seconds, want 1 and about %d", len(h.records), got, api.ResponseSeconds)
	}

	seconds := h.Read(api.ResponsesQuery{Objects: []api.Ref{web}}).Items[0].Seconds
	for i, s := range seconds {
		if s.Age < seconds[max(i-1, 0)].Age || s.Age >= api.ResponseSeconds {
			t.Fatalf("got the age %d at index %d, want rising ages below %d", s.Age, i, api.ResponseSeconds)
		}
	}
}
