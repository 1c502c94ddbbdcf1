package plantest

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ForbidWaiting fails the test if a loop sends a request outside of reconcile.Request.Await that needs more than the
// store. It lists what is allowed, so it also covers a new way to reach nodes.
func ForbidWaiting(t testing.TB, next http.Handler) http.Handler {
	var kinds []string
	for _, k := range api.Kinds {
		kinds = append(kinds, k.Info().Plural)
	}

	kind := `(namespaces/[^/]+/)?(` + strings.Join(kinds, "|") + `)`
	ofObjects := regexp.MustCompile(`^/v1/(batch|events|` + kind + `(/[^/]+)?)$`)
	ofStatusPart := regexp.MustCompile(`^PUT /v1/` + kind + `/[^/]+/[^/]+$`)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isForStore := ofObjects.MatchString(r.URL.Path) || ofStatusPart.MatchString(r.Method+" "+r.URL.Path)
		if !isForStore && !reconcile.IsAwaiting(r.Context()) {
			t.Errorf("a shared worker waits for %s %s, want the call in Request.Await", r.Method, r.URL.Path)
		}

		next.ServeHTTP(w, r)
	})
}
