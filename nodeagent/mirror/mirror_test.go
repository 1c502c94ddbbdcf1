package mirror

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// Subscribers see only complete revisions, and the last one is there after a restart.
func TestCopySurvivesRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		check := func(server http.HandlerFunc, want ...string) {
			t.Helper()
			var got []string
			m := Open(client.InProcess(server), api.Routes, dir, hclog.NewNullLogger())
			m.Subscribe(func(s Snapshot[*api.Route]) {
				var names []string
				for _, r := range s.Objects {
					names = append(names, r.Meta.Name)
				}

				got = append(got, fmt.Sprint(s.IsKnown, s.Revision, names))
			})
			ctx, cancel := context.WithTimeout(t.Context(), saveInterval/2)
			defer cancel()

			_ = m.Run(ctx)

			if !slices.Equal(got, want) {
				t.Errorf("got the snapshots %q, want %q", got, want)
			}
		}
		check(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("watch") == "" {
				_, _ = io.WriteString(w, `{"items":[{"meta":{"name":"c"}},{"meta":{"name":"b"}}],"revision":4}`)
				return
			}

			time.Sleep(time.Millisecond)
			_, _ = io.WriteString(w, `{"type":"put","revision":5,"object":{"meta":{"name":"a"}}}
{"type":"delete","revision":5,"object":{"meta":{"name":"b"}}}
{"type":"bookmark","revision":5}
{"type":"put","revision":7,"object":{"meta":{"name":"incomplete"}}}
`)
			http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}, "false 0 []", "true 4 [b c]", "true 5 [a c]")

		check(http.NotFound, "true 0 [a c]")

		if err := os.WriteFile(filepath.Join(dir, "routes.json"), []byte(`[{"meta":`), 0o600); err != nil {
			t.Fatal(err)
		}

		check(http.NotFound, "false 0 []")
	})
}

func TestCopyIsSavedWhenTheServerIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		m := Open(client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("watch") == "" {
				_, _ = io.WriteString(w, `{"items":[],"revision":4}`)
				return
			}

			time.Sleep(time.Millisecond)
			_, _ = io.WriteString(w, `{"type":"put","revision":5,"object":{"meta":{"name":"a"}}}
{"type":"bookmark","revision":5}
`)
		})), api.Routes, dir, hclog.NewNullLogger())
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(saveInterval/2, func() {
			defer cancel()

			if saved := Open(nil, api.Routes, dir, m.log).Saved(); len(saved.Objects) != 1 {
				t.Errorf("got %d saved routes, want 1", len(saved.Objects))
			}
		})
		_ = m.Run(ctx)
		time.Sleep(time.Second) // the handler ends
	})
}

// The cluster was restored from a snapshot while the node was in the middle of a revision.
func TestOlderStateReplacesTheCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replies := make(chan string, 3)
		replies <- `{"items":[{"meta":{"name":"newer"}}],"revision":40}`

		replies <- `{"type":"put","revision":41,"object":{"meta":{"name":"incomplete"}}}
{"type":"error","error":{"status":410}}
`

		replies <- `{"items":[{"meta":{"name":"older"}}],"revision":4}`

		server := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			select {
			case reply := <-replies:
				_, _ = io.WriteString(w, reply)
			case <-r.Context().Done():
			}
		}))

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		dir := t.TempDir()
		_ = Open(server, api.Routes, dir, hclog.NewNullLogger()).Run(ctx)

		var got []string
		for _, route := range Open(nil, api.Routes, dir, hclog.NewNullLogger()).Saved().Objects {
			got = append(got, route.Meta.Name)
		}

		if want := []string{"older"}; !slices.Equal(got, want) {
			t.Errorf("got the saved routes %q, want %q", got, want)
		}
	})
}
