package hollow_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// If two writes overlap, the server can store the older status last.
func TestWritesOfNodeStatusDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running, total atomic.Int32

		rt := fake.New()
		slowServer := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/nodes/w1/status") {
				total.Add(1)

				if running.Add(1) > 1 {
					t.Error("a write has begun before the previous one has ended")
				}

				rt.SetLacks(map[runtime.Capability]string{"any": "it changes the status"})

				_ = wait.Sleep(r.Context(), 3*time.Second) // the response does not matter then

				running.Add(-1)
			}

			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, `{"status":503,"detail":"the store does not answer"}`)
		})

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()

		err := hollow.New(hollow.Config{Name: "w1", Client: client.InProcess(slowServer), Runtime: rt}).Run(ctx)
		if total.Load() < 2 {
			t.Errorf("got %d writes and the error %v, want several writes", total.Load(), err)
		}
	})
}
