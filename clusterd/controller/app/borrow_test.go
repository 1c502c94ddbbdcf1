package app

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestCauseMentionsALoanOnlyForAKillWhileItLasts(t *testing.T) {
	lender := &api.Pod{Meta: api.Meta{Name: "web-old", UID: "1"}}
	borrower := &api.Pod{Meta: api.Meta{Name: "web-new", UID: "2"}, Spec: api.PodSpec{Lender: "1"}}

	for name, c := range map[string]struct {
		cause api.Cause
		pods  []*api.Pod
		want  bool
	}{
		"killed":         {api.Cause{Pod: "web-new", OOM: true}, []*api.Pod{lender, borrower}, true},
		"crashed":        {api.Cause{Pod: "web-new"}, []*api.Pod{lender, borrower}, false},
		"lender is gone": {api.Cause{Pod: "web-new", OOM: true}, []*api.Pod{borrower}, false},
	} {
		if got := mentionLoan(&c.cause, c.pods).Message; strings.Contains(got, "web-old") != c.want {
			t.Errorf("%s: message = %q, want the lender in it: %t", name, got, c.want)
		}
	}
}
