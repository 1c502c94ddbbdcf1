package provider

import (
	"encoding/json"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/ephemeral"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// allocate sets a pointer whose type the framework does not export.
func allocate[T any](pointer **T) { *pointer = new(T) }

func TestRenewalIsRepeatedAfterATransientError(t *testing.T) {
	for name, test := range map[string]struct {
		code api.Code
		want time.Duration // until the next renewal; 0 for an error
	}{
		"the server fails":      {api.Internal, 15 * time.Second},
		"the token was changed": {api.Precondition, 15 * time.Second},
		"the token is revoked":  {api.NotFound, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					w.WriteHeader(int(test.code))
					_ = json.NewEncoder(w).Encode(api.Errorf(test.code, "%s", name))
				})
				token := ephemeralToken{tokenCreator{&cluster{client: client.InProcess(server)}}}

				var req ephemeral.RenewRequest
				allocate(&req.Private)
				req.Private.SetKey(t.Context(), openTokenKey, []byte(`{"name": "run", "ttl": "5m"}`))

				var resp ephemeral.RenewResponse
				token.Renew(t.Context(), req, &resp)

				got := max(0, time.Until(resp.RenewAt))
				if got != test.want || resp.Diagnostics.HasError() != (test.want == 0) {
					t.Errorf("got the next renewal in %s and %v, want it in %s", got, resp.Diagnostics, test.want)
				}
			})
		})
	}
}
