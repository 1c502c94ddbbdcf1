package nodeapi

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// servePorts responds with the ports to which services send and on which a pod does not listen, measured now.
func (h *handler) servePorts(w http.ResponseWriter, r *http.Request) error {
	uid := r.PathValue("uid")

	ports, ok := h.Pods.ReadPorts(uid)
	if !ok {
		return h.noContainer(uid, api.MainContainer)
	}

	return writeJSON(w, ports)
}
