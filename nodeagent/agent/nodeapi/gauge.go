package nodeapi

import (
	"context"
	"io"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/gauge"
)

// serveGauge answers with the value of a gauge in the metrics of a pod, which are at the parameters port and path.
func (h *handler) serveGauge(w http.ResponseWriter, r *http.Request) error {
	selected, err := api.ParseGauge(r.URL.Query())
	if err != nil {
		return err
	}

	view, _, _ := h.Pods.View(r.PathValue("uid")) // dialPod reports a missing pod
	target := gauge.Target{
		Namespace: view.Ref.Namespace,
		Path:      r.URL.Query().Get("path"),
		Dial: func(ctx context.Context) (io.ReadWriteCloser, string, error) {
			return h.dialPod(r.WithContext(ctx))
		},
	}

	value, err := h.ReadGauge(r.Context(), target, selected)

	reading := api.GaugeReading{Value: &value}
	if err != nil {
		reading = api.GaugeReading{Message: err.Error()}
	}

	return writeJSON(w, reading)
}
