package console

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// describedExplanation is an explanation whose causes are described.
type describedExplanation struct {
	api.Explanation
	Causes []describedCause `json:"causes,omitempty"`
}

// describedCause is a cause with its facts in the words of clusterd why.
type describedCause struct {
	api.Finding
	Observed  []string `json:"observed,omitempty"`
	OtherPods []string `json:"other_pods,omitempty"` // that have the same cause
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
		cause := describedCause{Finding: same[0], Observed: explain.ObservedLines(&same[0].Cause)}
		for _, other := range same[1:] {
			cause.OtherPods = append(cause.OtherPods, other.Pod)
		}

		described.Causes = append(described.Causes, cause)
	}

	respond(w, described)
}
