package console

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// describedExplanation is an explanation whose causes are described.
type describedExplanation struct {
	api.Explanation
	Causes []describedFinding `json:"causes,omitempty"`
}

// describedFinding is a finding with its facts in the words of clusterd why.
type describedFinding struct {
	api.Finding
	Observed  []string `json:"observed,omitempty"`
	OtherPods []string `json:"other_pods,omitempty"` // that have the same cause
}

func describe(f api.Finding) describedFinding {
	return describedFinding{Finding: f, Observed: explain.ObservedLines(&f.Cause)}
}

// serveWhy passes on the explanation of an object, and describes its causes.
func (c *Console) serveWhy(w http.ResponseWriter, r *http.Request) {
	var x api.Explanation
	if err := c.cfg.Client.Call(r.Context(), http.MethodGet, r.URL.EscapedPath(), r.URL.Query(), nil, &x); err != nil {
		respondError(w, err)
		return
	}

	described := describedExplanation{Explanation: x}
	for _, same := range explain.GroupCauses(x.Causes) {
		cause := describe(same[0])
		for _, other := range same[1:] {
			cause.OtherPods = append(cause.OtherPods, other.Pod)
		}

		described.Causes = append(described.Causes, cause)
	}

	respond(w, described)
}
