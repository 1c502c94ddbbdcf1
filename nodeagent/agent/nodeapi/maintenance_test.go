package nodeapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
)

func TestOnlyTheNamedBootIsEnded(t *testing.T) {
	h := &handler{Config{Log: hclog.NewNullLogger()}}
	h.BootID = "second"
	h.Maintenance = maintenance.NewQueue(maintenance.Node, t.TempDir())

	reboot := func(boot string) error {
		body := strings.NewReader(`{"id":"a","action":"reboot","boot_id":"` + boot + `"}`)
		return h.serveMaintenanceRequest(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", body))
	}

	if err := reboot("first"); !api.Is(err, api.Precondition) {
		t.Errorf("request for the previous boot: got %v, want a failed precondition", err)
	}

	if err := reboot("second"); err != nil {
		t.Errorf("request for this boot: got %v, want no error", err)
	}
}
