package controller

import (
	"iter"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestPreviousLeaderIsFenced lets a previous leader continue with old snapshots. The API must
// refuse all its writes.
func TestPreviousLeaderIsFenced(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		token := func() int64 {
			next, stop := iter.Pull(tc.server.LeaderTerms(tc.ctx))
			defer stop()
			fence, _ := next()

			return fence
		}
		old := token()
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, time.Minute)

		var refused atomic.Int64
		s := &faults{rng: rand.New(rand.NewPCG(1, 1)), delay: time.Second}
		s.next = tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "deposed"})
		count := http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			code := &statusWriter{ResponseWriter: rw}
			s.ServeHTTP(code, r)

			if code.code == http.StatusPreconditionFailed {
				refused.Add(1)
			}
		})

		if now := token(); now <= old {
			t.Fatalf("fence of the next term = %d, want more than %d", now, old)
		}

		deposed := client.InProcess(count).WithFence(func() int64 { return old })
		go tc.runLeader(tc.ctx, deposed, s.wrapFeed(tc.server.Feed()))

		stop := watchLimits(tc, "web", 3, 1, 2)

		ro := tc.rollOut("web", `{"image":"good:2","replicas":3,"update":{"surge":1}}`, 10*time.Minute)
		tc.requirePhase(ro, api.RolloutComplete)

		time.Sleep(time.Minute)
		stop()

		if refused.Load() == 0 {
			t.Error("the previous leader sent no writes, so the test proves nothing")
		}

		// Requests that change nothing succeed, but are no writes.
		for _, p := range tc.listPods() {
			if strings.Contains(p.Meta.WrittenBy, "deposed") {
				t.Errorf("%s was written by %s", p.Meta.Name, p.Meta.WrittenBy)
			}
		}
	})
}

// statusWriter records the status code of a response.
type statusWriter struct {
	http.ResponseWriter
	code int
}

func (s *statusWriter) WriteHeader(code int) {
	s.code = code
	s.ResponseWriter.WriteHeader(code)
}

func (s *statusWriter) Unwrap() http.ResponseWriter { return s.ResponseWriter }
