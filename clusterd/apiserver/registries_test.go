package apiserver

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestAllowedRegistries checks that plans and writes refuse images outside of allow.registries, and
// that their registries get no request.
func TestAllowedRegistries(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		r := useFakeRegistry(s, map[string]string{})

		const allow = `{"spec":{"allow":{"registries":["docker.io","r.example/shop"]}}}`
		if code, got := call(s, system, "PUT", "/v1/namespaces/default", allow); code >= 300 {
			t.Fatal(got)
		}

		for image, isAllowed := range map[string]bool{
			"nginx:1":                         true,
			"r.example/shop":                  true,
			"r.example/shop/api:1":            true,
			"r.example/shopping/api:1":        false,
			"r.example:444/shop/api:1":        false,
			"r.example/shop/../other:1":       false,
			"docker.io.evil.example/a:1":      false,
			"Evil/a:1":                        false,
			"evil.example/a@" + fakeDigest(1): false,
		} {
			for field, spec := range map[string]string{
				"spec.image":              `{"image":%q}`,
				"spec.init[0].image":      `{"image":"web:1","init":[{"name":"first","image":%q}]}`,
				"spec.sidecars.log.image": `{"image":"web:1","sidecars":{"log":{"image":%q}}}`,
			} {
				for _, request := range []string{"POST apps/web/plan", "PUT apps/web?dry_run=true", "PUT jobs/once"} {
					method, path, _ := strings.Cut(request, " ")
					body := `{"spec":` + fmt.Sprintf(spec, image) + `}`
					_, got := call(s, system, method, "/v1/namespaces/default/"+path, body)

					isRefused := strings.Contains(got, field) && strings.Contains(got, "to allow.registries") &&
						strings.Contains(got, "only images from [docker.io, r.example/shop]")
					if isRefused == isAllowed || !isAllowed && strings.Contains(r.takeQueries(), image) {
						t.Errorf("%s with %s = %s: got %s, want allowed = %t", request, field, image, got, isAllowed)
					}
				}
			}
		}
	})
}

// countingRegistry is a Registry that never answers, and counts the queries.
type countingRegistry struct{ queries *atomic.Int32 }

func (r countingRegistry) Digest(ctx context.Context, _, _, _ string) (string, error) {
	r.queries.Add(1)
	<-ctx.Done()

	return "", ctx.Err()
}

// TestQueriesPerNamespace checks that concurrent plans of a namespace share its limit.
func TestQueriesPerNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		var queries atomic.Int32

		s.admission.Registry = countingRegistry{&queries}

		var wg sync.WaitGroup
		defer wg.Wait()

		for i := range admission.MaxNamespaceQueries / 2 {
			wg.Go(func() {
				call(s, system, "POST", fmt.Sprintf("/v1/namespaces/default/apps/web%d/plan", i),
					`{"spec":{"image":"a:1","sidecars":{"b":{"image":"b:1"},"c":{"image":"c:1"}}}}`)
			})
		}

		synctest.Wait()

		if got := queries.Load(); got != admission.MaxNamespaceQueries {
			t.Errorf("got %d queries at a time, want %d", got, admission.MaxNamespaceQueries)
		}
	})
}
