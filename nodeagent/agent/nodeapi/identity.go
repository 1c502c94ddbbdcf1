package nodeapi

import (
	"net/http"
)

// serveRenewal makes the node replace its key, because another machine has the same one.
// That locks out the clone: only the newest key is accepted (decision 59).
func (h *handler) serveRenewal(w http.ResponseWriter, _ *http.Request) error {
	h.Log.Warn("another machine has the key of this node; replacing the key")
	h.Identity.RenewNow()
	w.WriteHeader(http.StatusAccepted)

	return nil
}
