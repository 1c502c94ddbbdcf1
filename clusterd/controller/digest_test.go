package controller

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Digests of the registry of a world; a pod of the last one fails.
var (
	goodDigest  = "sha256:" + strings.Repeat("1", 64)
	otherDigest = "sha256:" + strings.Repeat("2", 64)
	badDigest   = "sha256:" + strings.Repeat("b", 64)
)

// registry is a registry of images. Only pushed references have a digest.
type registry struct{ digests sync.Map }

func (r *registry) push(ref, digest string) { r.digests.Store(ref, digest) }

func (r *registry) Digest(_ context.Context, ref, _, _ string) (string, error) {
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
			t.Fatalf("%+v, pods %v", was, tc.countImages())
		}

		tc.registry.push("good:1", otherDigest)

		g2 := tc.applyApp("web", `{"image":"bad:1","replicas":3}`)
		if ro := tc.waitForRollout("web", g2, time.Minute); ro.Phase != api.RolloutRolledBack {
			t.Fatalf("%+v", ro)
		}

		back := tc.waitForRollout("web", g2+1, time.Minute)
		a := tc.getApp("web")
		if back.Phase != api.RolloutComplete || back.Revision != was.Revision ||
			a.Effective.Image != "good:1@"+goodDigest || a.Spec.Image != "good:1" {
			t.Errorf("%+v, %s", back, a.Effective.Image)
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
		tc.changeIntent("web", func(_ *api.App, i *api.Intent) { i.Restart = tc.now() })
		tc.waitFor("restarted", time.Minute, func() bool {
			ro := tc.getApp("web").Status.Rollout
			return ro.Number == 2 && ro.Phase == api.RolloutComplete
		})
		tc.completeApp("web", `{"image":"good:1","replicas":3}`)

		if tc.countImages()["good:1@"+goodDigest] != 3 {
			t.Fatalf("%v", tc.countImages())
		}

		tc.applyApp("web", `{"image":"never:1","replicas":3}`)
		time.Sleep(2 * time.Second)
		g := tc.applyApp("web", `{"image":"good:1","replicas":3}`)

		ro := tc.waitForRollout("web", g, time.Minute)
		if ro.Phase != api.RolloutRolledBack || ro.Images["good:1"] != badDigest {
			t.Fatalf("%+v", ro)
		}

		back := tc.waitForRollout("web", g+1, time.Minute)
		if a := tc.getApp("web"); back.Phase != api.RolloutComplete || a.Effective.Image != "good:1@"+goodDigest {
			t.Errorf("%+v, %s", back, a.Effective.Image)
		}

		tc.waitFor("all pods run the digest that was healthy", 20*time.Second, func() bool {
			return tc.countImages()["good:1@"+goodDigest] == 3 && len(tc.listPods()) == 3
		})
	})
}
