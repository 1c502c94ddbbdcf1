package deletion

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestCheckNoVolumeData checks that a node with the only copy of a volume's data is not
// deleted without --force.
func TestCheckNoVolumeData(t *testing.T) {
	h := http.NewServeMux()
	h.HandleFunc("GET /v1/volumes", func(w http.ResponseWriter, r *http.Request) {
		if node := r.URL.Query().Get("node"); node != "w2" {
			t.Errorf("listed the volumes of node %q, want w2", node)
		}

		fmt.Fprint(w, `{"items":[{"kind":"Volume","meta":{"namespace":"shop","name":"db"}}]}`)
	})

	err := checkNoVolumeData(t.Context(), client.InProcess(h), &api.Node{Meta: api.Meta{Name: "w2"}})
	if err == nil || !strings.Contains(err.Error(), "volume shop/db") || !strings.Contains(err.Error(), "--force") {
		t.Errorf("got error %v, want one with the volume and --force", err)
	}
}
