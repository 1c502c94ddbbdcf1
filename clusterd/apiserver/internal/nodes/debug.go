package nodes

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
)

// serveDebug answers POST …/pods/{name}/debug, which is an exec in a temporary container from another image
// (decision 134). The node gives that container the privileges of the pod, so only the image needs admission.
func (m *Manager) serveDebug(w http.ResponseWriter, r *httpapi.Request) error {
	query := r.URL.Query()
	r.AuditedImage = query.Get("image")

	pod, snap, err := m.findPod(r, r.Permission)
	if err != nil {
		return err
	}

	ticket, err := m.Admission.AdmitDebugImage(snap, r.By, pod, query.Get("image"))
	if err != nil {
		return err
	}

	query.Set("ticket", ticket)
	r.URL.RawQuery = query.Encode()

	return m.streamFromPod(w, r, pod, "debug")
}
