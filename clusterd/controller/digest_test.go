package controller

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Digests in the registry of a test cluster. Pods with badDigest fail.
var (
	goodDigest  = "sha256:" + strings.Repeat("1", 64)
	otherDigest = "sha256:" + strings.Repeat("2", 64)
	badDigest   = "sha256:" + strings.Repeat("b", 64)
)

// registry is a registry of images. Only pushed references have a digest.
type registry struct {
	digests sync.Map
	errors  sync.Map // by password
	logins  atomic.Int32
}

func (r *registry) push(ref, digest string) { r.digests.Store(ref, digest) }

func (r *registry) Digest(_ context.Context, ref, _, password string) (string, error) {
	if password != "" {
		r.logins.Add(1)
	}

	if err, ok := r.errors.Load(password); ok {
		return "", err.(error)
	}

	ref, _, _ = strings.Cut(ref, "@")

	digest, ok := r.digests.Load(ref)
	if !ok {
		return "", errors.New("the registry has no such image")
	}

	return digest.(string), nil
}

// countImages returns the number of ready pods by image.
func (tc *testCluster) countImages() map[string]int {
	out := map[string]int{}
	for _, p := range tc.listPods() {
		if p.Status.Ready && !p.Meta.IsDeleting() {
			out[p.Spec.Image]++
		}
	}

	return out
}

// TestRollbackRestoresDigest checks that a rollback uses the previous digest, even if the tag has
// moved.
func TestRollbackRestoresDigest(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.registry.push("good:1", goodDigest)
		tc.completeApp("web", `{"image":"good:1","replicas":3}`)

		was := tc.getApp("web").Status.Rollout
		if was.Image != "good:1" || was.Images["good:1"] != goodDigest || tc.countImages()["good:1@"+goodDigest] != 3 {
			t.Fatalf("rollout = %+v with pods %v, want 3 pods of good:1@%s", was, tc.countImages(), goodDigest)
		}

		tc.registry.push("good:1", otherDigest)

		g2 := tc.applyApp("web", `{"image":"bad:1","replicas":3}`)
		tc.requirePhase(tc.waitForRollout("web", g2, time.Minute), api.RolloutRolledBack)

		back := tc.waitForRollout("web", g2+1, time.Minute)
		a := tc.getApp("web")
		if back.Phase != api.RolloutComplete || back.Revision != was.Revision ||
			a.Effective.Image != "good:1@"+goodDigest || a.Spec.Image != "good:1" {
			t.Errorf("rollback = %+v with image %s, want revision %s complete with digest %s",
				back, a.Effective.Image, was.Revision, goodDigest)
		}

		tc.waitFor("all pods run the previous digest", 20*time.Second, func() bool {
			return tc.countImages()["good:1@"+goodDigest] == 3 && len(tc.listPods()) == 3
		})
	})
}

// TestTagIsResolvedAgain checks when a tag is resolved again: not for a restart or a new number of
// replicas, but when a previous spec is declared again. If the new digest fails, the rollback restores
// the previous one.
func TestTagIsResolvedAgain(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		const spec = `{"image":"good:1","replicas":2}`
		tc.registry.push("good:1", goodDigest)
		tc.completeApp("web", spec)
		tc.registry.push("good:1", badDigest)
		tc.changeIntent("web", func(_ *api.App, i *api.Intent) { i.Restart = api.Now() })
		tc.waitFor("restarted", time.Minute, func() bool {
			ro := tc.getApp("web").Status.Rollout
			return ro.Number == 2 && ro.Phase == api.RolloutComplete
		})
		tc.completeApp("web", `{"image":"good:1","replicas":3}`)

		if tc.countImages()["good:1@"+goodDigest] != 3 {
			t.Fatalf("pods by image = %v, want 3 with digest %s", tc.countImages(), goodDigest)
		}

		tc.applyApp("web", `{"image":"never:1","replicas":3}`)
		time.Sleep(2 * time.Second)
		g := tc.applyApp("web", `{"image":"good:1","replicas":3}`)

		ro := tc.waitForRollout("web", g, time.Minute)
		tc.requirePhase(ro, api.RolloutRolledBack)

		if got := ro.Images["good:1"]; got != badDigest {
			t.Fatalf("digest of the rollout = %s, want %s", got, badDigest)
		}

		back := tc.waitForRollout("web", g+1, time.Minute)
		tc.requirePhase(back, api.RolloutComplete)

		if got, want := tc.getApp("web").Effective.Image, "good:1@"+goodDigest; got != want {
			t.Errorf("image after the rollback = %s, want %s", got, want)
		}

		tc.waitFor("all pods run the digest that was healthy", 20*time.Second, func() bool {
			return tc.countImages()["good:1@"+goodDigest] == 3 && len(tc.listPods()) == 3
		})
	})
}
