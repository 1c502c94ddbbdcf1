package server

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
)

// TestRegistryOutage checks that a registry without an answer gets no requests for a while. A
// registry that returned an error does, so does one with new settings, and one on localhost never gets any.
func TestRegistryOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		requests := 0
		settings := time.Time{}
		r := &registries{
			outages:      map[string]outage{},
			settingsTime: func(string) time.Time { return settings },
			resolve: func(ctx context.Context, ref string, as registry.Credentials) (string, error) {
				requests++

				switch {
				case strings.HasPrefix(ref, "away.example/"):
					<-ctx.Done()
					return "", registry.ClassifyError(ctx.Err())
				case strings.HasPrefix(ref, "no.example/"):
					return "", &registry.Error{Message: "the registry has no such image"}
				}

				return "sha256:1 for " + as.Username, nil
			},
		}
		resolve := func(ref, want string, calls int) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			requests = 0

			digest, err := r.Digest(ctx, ref, "ada", "sesame")
			if err == nil {
				err = errors.New(digest)
			}

			if err.Error() != want || requests != calls {
				t.Errorf("%s: got %v after %d requests, want %s after %d", ref, err, requests, want, calls)
			}
		}
		const away = "away.example: the registry did not respond in time"
		resolve("away.example/web:1", away, 1)
		resolve("away.example/other:2", away, 0)
		resolve("no.example/web:1", "no.example: the registry has no such image", 1)
		resolve("no.example/web:1", "no.example: the registry has no such image", 1)
		resolve("nginx", "sha256:1 for ada", 1)
		time.Sleep(outageDuration)

		hurried, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()

		_, _ = r.Digest(hurried, "away.example/web:1", "", "") // too short for an outage

		resolve("away.example/web:1", away, 1)
		settings = time.Now() // the operator has corrected them
		resolve("away.example/web:1", away, 1)
		resolve("away.example/web:1", away, 0)

		for _, local := range []string{
			"localhost/web", "localhost:5000/web", "127.0.0.1:5000/web", "0.0.0.0:5000/web",
		} {
			resolve(local, errLocalRegistry.Error(), 0)
		}
	})
}
