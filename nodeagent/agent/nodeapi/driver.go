package nodeapi

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver"
)

// serveDriver answers POST /v1/driver. The code Invalid means that the call has certainly failed.
// Unready means that the driver has not answered, so the call may still take effect.
func (h *handler) serveDriver(w http.ResponseWriter, r *http.Request) error {
	var call api.DriverCall
	if err := json.NewDecoder(r.Body).Decode(&call); err != nil {
		return api.Errorf(api.BadRequest, "decode the call: %s", err)
	}

	result, err := h.Drivers.Call(r.Context(), call)

	switch {
	case errors.Is(err, driver.ErrUnavailable):
		return api.Errorf(api.Unready, "%s", err)
	case err != nil:
		return api.Errorf(api.Invalid, "%s", err)
	}

	return writeJSON(w, result)
}
