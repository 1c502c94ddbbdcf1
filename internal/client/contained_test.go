package client

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestListContainedOnPreviousVersion checks that a kind that the server does not have counts as
// empty, unlike one that the user may not read.
func TestListContainedOnPreviousVersion(t *testing.T) {
	for status, refusal := range map[int]*api.Error{
		http.StatusNotFound:  {Code: api.NotFound},
		http.StatusForbidden: {Code: api.Denied},
	} {
		t.Run(http.StatusText(status), func(t *testing.T) {
			s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if path.Base(r.URL.Path) != "routes" {
					fmt.Fprint(w, `{"items": [{"meta": {"name": "web"}}]}`)
					return
				}

				w.WriteHeader(status)
				_ = json.NewEncoder(w).Encode(refusal)
			}))
			t.Cleanup(s.Close)

			c, err := New(Config{Addresses: []string{s.URL}, TLS: &tls.Config{InsecureSkipVerify: true}})
			if err != nil {
				t.Fatal(err)
			}

			refs, err := ListContained(t.Context(), c, "shop")
			if (err == nil && len(refs) > 0) != (refusal.Code == api.NotFound) {
				t.Errorf("got %v (%v), want objects for a missing kind, and an error for a denied one", refs, err)
			}

			c.Close()
		})
	}
}
