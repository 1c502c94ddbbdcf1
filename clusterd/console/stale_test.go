package console

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestLostMajorityIsShown checks that tabs get the warning although no watch breaks, and lose it again.
func TestLostMajorityIsShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isStale atomic.Bool

		f := newFeed(client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("watch") {
				<-r.Context().Done()
				return
			}

			if isStale.Load() {
				w.Header().Set(api.HeaderStale, `{"server":"s1","age_seconds":180,"missing":["s2","s3"]}`)
			}

			fmt.Fprint(w, `{"items":[],"revision":1}`)
		})), hclog.NewNullLogger())

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		go func() { _ = f.run(ctx) }() // it ends with ctx

		for _, want := range []bool{false, true, false} {
			isStale.Store(want)
			time.Sleep(2 * maxStatusInterval)
			synctest.Wait()

			shown, _ := f.take(&tab{})
			if strings.HasSuffix(shown.Stale, "from 3m ago; missing servers: s2, s3") != want {
				t.Errorf("the warning is %q, want one: %t", shown.Stale, want)
			}
		}
	})
}

func TestPassiveClusterIsShownUntilItsActivation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isPassive atomic.Bool

		f := newFeed(client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if isPassive.Load() {
				fmt.Fprint(w, `{"problems":[{"reason":"cluster_passive"}]}`)
			} else {
				fmt.Fprint(w, `{"problems":[]}`)
			}
		})), hclog.NewNullLogger())

		go f.followStatus(t.Context())

		for _, want := range []string{api.PassiveWarning, ""} {
			isPassive.Store(want != "")
			time.Sleep(2 * maxStatusInterval)
			synctest.Wait()

			if shown, _ := f.take(&tab{}); shown.Passive != want {
				t.Errorf("the warning is %q, want %q", shown.Passive, want)
			}
		}
	})
}

func TestOlderServerIsNotShownAsHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFeed(client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			respondError(w, api.Errorf(api.NotFound, "there is no kind %q", "status"))
		})), hclog.NewNullLogger())

		go f.followStatus(t.Context())

		synctest.Wait()

		if shown, _ := f.take(&tab{}); !strings.Contains(shown.Lost, "upgrade the servers") {
			t.Errorf("the error is %q, want the advice to upgrade the servers", shown.Lost)
		}
	})
}
