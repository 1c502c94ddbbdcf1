package controller

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestRollbackKeepsProtections(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","access":{"from":["api","intern"]}}`, time.Minute)
		pods := tc.listPodUIDs("web")

		const closed = `{"image":"absent:1","access":{"from":["api"]},"deletion_protection":true}`

		tc.requirePhase(tc.rollOut("web", closed, time.Minute), api.RolloutRolledBack)
		time.Sleep(time.Minute)

		spec := tc.getApp("web").Spec
		if spec.Image != "good:1" || len(spec.Access.From) != 1 || !api.Deref(spec.DeletionProtection) {
			t.Errorf("got %+v with %+v, want the previous image and the new protections", spec, spec.Access)
		}

		if got := tc.listPodUIDs("web"); !slices.Equal(got, pods) {
			t.Errorf("got the pods %v, want %v", got, pods)
		}
	})
}

func TestAbortKeepsPodsThatWereAddedBesideCanary(t *testing.T) {
	for _, count := range []string{`"replicas":5`, `"scale":{"min":5,"max":8,"cpu_percent":70}`} {
		runCluster(t, 2, nil, func(tc *testCluster) {
			const spec = `{"image":"good:%d","cpu":"100m","update":{"canary":1},%s}`

			old := tc.completeApp("web", fmt.Sprintf(spec, 1, `"replicas":2`)).Revision
			tc.applyApp("web", fmt.Sprintf(spec, 2, `"replicas":2`))
			time.Sleep(20 * time.Second)

			g := tc.applyApp("web", fmt.Sprintf(spec, 2, count))
			time.Sleep(20 * time.Second)
			tc.changeIntent("web", func(a *api.App, in *api.Intent) { in.Abort = a.Status.Rollout.Number })

			for range 300 {
				tc.requireReady(old, 5)
				time.Sleep(100 * time.Millisecond)
			}

			tc.requirePhase(tc.waitForRollout("web", g+1, time.Minute), api.RolloutComplete)
			tc.requireReady("", 5)
		})
	}
}

func TestNumberOfPodsAfterRollback(t *testing.T) {
	const (
		two    = `"replicas":2,"cpu":"500m"`
		member = `"stateful":{},"cpu":"100m","replicas":`
	)

	for name, c := range map[string]struct {
		before, image, after string
		want                 int
		because              string // why the number goes back
	}{
		"more":             {two, "bad:2", `"replicas":3,"cpu":"500m"`, 3, ""},
		"fewer":            {two, "bad:2", `"replicas":1,"cpu":"500m"`, 1, ""},
		"only the number":  {two, "good:1", `"replicas":20,"cpu":"500m"`, 2, ""},
		"no room":          {two, "good:2", `"replicas":20,"cpu":"500m"`, 2, "no room"},
		"smaller pods":     {two, "bad:2", `"replicas":10,"cpu":"100m"`, 2, "larger"},
		"refused":          {`"replicas":3,"update":{"min_available":3}`, "bad:2", `"replicas":1`, 3, "not allowed"},
		"fewer members":    {member + "3", "absent:2", member + "2", 2, ""},
		"unborn members":   {member + "1", "absent:2", member + "3", 1, "no added member"},
		"members that ran": {member + "1", "bad:2", member + `3,"update":{"on_failure":"rollback"}`, 3, ""},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 1, nil, func(tc *testCluster) {
				old := tc.completeApp("web", `{"image":"good:1",`+c.before+`}`).Revision

				failed := tc.rollOut("web", `{"image":"`+c.image+`",`+c.after+`}`, 10*time.Minute)
				tc.requirePhase(failed, api.RolloutRolledBack)

				_, because, _ := strings.Cut(failed.Cause.Message, "The number of pods goes back")
				if !strings.Contains(because, c.because) || (because == "") != (c.because == "") {
					tc.t.Errorf("got the cause %q, want %q", failed.Cause.Message, c.because)
				}

				time.Sleep(10 * time.Minute)
				tc.requireGeneration("web", failed.Generation+1)
				tc.requirePhase(&tc.getApp("web").Status.Rollout, api.RolloutComplete)
				tc.requireReady(old, c.want)
				tc.requireReady("", c.want)
			})
		})
	}
}

func TestFewerReplicasTakeEffectAfterAFailure(t *testing.T) {
	const pauses = `"update":{"on_failure":"pause"},`

	for name, c := range map[string]struct {
		isFirst bool
		more    string
	}{
		"first release":          {true, ""},
		"first stateful release": {true, `"stateful":{},`},
		"paused release":         {false, pauses},
		"paused stateful":        {false, `"stateful":{},`},
	} {
		for _, replicas := range []int{0, 1} {
			t.Run(fmt.Sprintf("%s, %d replicas", name, replicas), func(t *testing.T) {
				runCluster(t, 1, nil, func(tc *testCluster) {
					spec := `{"image":%q,"cpu":"100m",` + c.more + `"replicas":%d}`
					if !c.isFirst {
						tc.completeApp("web", fmt.Sprintf(spec, "good:1", 3))
					}

					tc.rollOut("web", fmt.Sprintf(spec, "bad:2", 3), 10*time.Minute)

					scaled := tc.rollOut("web", fmt.Sprintf(spec, "bad:2", replicas), 10*time.Minute)
					if replicas == 0 {
						tc.requirePhase(scaled, api.RolloutComplete)
					}

					time.Sleep(time.Minute)
					tc.requireGeneration("web", scaled.Generation)
					tc.requireAtMostPerRevision(replicas)
				})
			})
		}
	}
}

func TestAppStopsAfterItsRequestsHaveFailed(t *testing.T) {
	const more = `,"update":{"on_failure":"pause"}`

	runVisitedCluster(t, more, func(tc *testCluster, v *visitors) {
		v.change(func() { v.frontPage = answerTag403 })
		tc.requirePhase(tc.rollOut("web", fmt.Sprintf(visitedSpec, "403", more), time.Minute), api.RolloutPaused)

		spec := tc.getApp("web").Spec
		spec.Replicas = new(0)
		stopped, _ := json.Marshal(spec)

		tc.requirePhase(tc.rollOut("web", string(stopped), time.Minute), api.RolloutComplete)
		time.Sleep(time.Minute)
		tc.requireAtMostPerRevision(0)
	})
}

// requireAtMostPerRevision fails the test if more pods of one revision run.
func (tc *testCluster) requireAtMostPerRevision(want int) {
	tc.t.Helper()

	running := map[string]int{}

	for _, pod := range tc.listPods() {
		if !pod.Status.Phase.HasEnded() {
			running[pod.Spec.Revision]++
		}
	}

	for revision, got := range running {
		if got > want {
			tc.t.Errorf("got %d pods of revision %s, want at most %d", got, revision, want)
		}
	}
}

func TestRollbackThatWouldLeaveDataPauses(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const spec = `{"image":%q,"stateful":{},"update":{"on_failure":"rollback"}%s}`

		tc.completeApp("web", fmt.Sprintf(spec, "good:1", ""))

		const mounts = `,"mounts":{"/data":{"volume":"data","size":"1Gi"}}`

		generation := tc.applyApp("web", fmt.Sprintf(spec, "bad:2", mounts))
		volumes := client.Of(tc.client, api.Volumes)

		tc.waitFor("the volume has data", time.Minute, func() bool {
			v, err := volumes.Get(tc.ctx, tc.ns, "data-0")
			if err == nil {
				v.Status.Data.Size = "1Gi"
				_, err = volumes.PutPart(tc.ctx, v, "data")
			}

			return err == nil
		})

		failed := tc.waitForRollout("web", generation, 10*time.Minute)
		tc.requirePhase(failed, api.RolloutPaused)

		if want := "would start without its data"; !strings.Contains(failed.Cause.Message, want) {
			t.Errorf("got the cause %q, want %q in it", failed.Cause.Message, want)
		}
	})
}

// secretRelease releases the app web with values of the secret api.
type secretRelease struct {
	*testCluster

	isNamed bool   // the app uses refs
	more    string // fields of its spec
}

// write writes a value and an image, waits until all rollouts have ended, and returns the version of the value.
func (r secretRelease) write(value, image string) (version string) {
	ref := r.writeToken(value)
	_, _, version = api.ContentKey(ref)

	if !r.isNamed {
		ref = "api/token"
	}

	r.applyApp("web", fmt.Sprintf(`{"image":%q,"secrets":{"T":%q}%s}`, image, ref, r.more))
	time.Sleep(20 * time.Minute)

	return version
}

// start runs the app with a first value, and lets pods fail with the value "broken".
func (r secretRelease) start() (first, broken string) {
	broken = r.writeSecret(map[string]string{"token": "broken"})
	r.badVersions.Store(broken, true)

	return r.write("first", "good:1"), broken
}

func (r secretRelease) requirePods(image, version string) {
	r.t.Helper()

	pods := r.listPods()
	if len(pods) != 1 || !strings.HasPrefix(pods[0].Spec.Image, image) ||
		pods[0].Spec.Contents["secret/api"] != version {
		r.t.Fatalf("got the pods %+v, want one with %s and version %s", pods, image, version)
	}
}

func (r secretRelease) deletePod() {
	if err := client.Of(r.client, api.Pods).Delete(r.ctx, r.ns, r.listPods()[0].Meta.Name, ""); err != nil {
		r.t.Fatal(err)
	}

	time.Sleep(10 * time.Minute)
}

func (r secretRelease) requireNotice(want bool) {
	r.t.Helper()

	var x api.Explanation

	path := client.Path(api.Apps.Info(), r.ns, "web") + "/why"
	if err := r.client.Call(r.ctx, http.MethodGet, path, nil, nil, &x); err != nil {
		r.t.Fatal(err)
	}

	if got := strings.Contains(x.Summary, "The earlier value of secret api is still in use"); got != want {
		r.t.Fatalf("got the summary %q, want the earlier value in it: %t", x.Summary, want)
	}
}

func TestReleaseFailsOnNewSecret(t *testing.T) {
	for _, isNamed := range []bool{false, true} {
		for _, image := range []string{"good:1", "good:2"} {
			t.Run(fmt.Sprintf("refs %t, image %s", isNamed, image), func(t *testing.T) {
				runCluster(t, 1, nil, func(tc *testCluster) {
					r := secretRelease{testCluster: tc, isNamed: isNamed}
					first, broken := r.start()
					pods := tc.listPodUIDs("web")

					r.write("broken", image)
					r.requireNotice(true)

					app := tc.getApp("web")
					if got := tc.listPodUIDs("web"); !slices.Equal(got, pods) || app.Status.Rollout.Number > 6 {
						tc.t.Fatalf("got the pods %v in rollout %d, want %v", got, app.Status.Rollout.Number, pods)
					}

					if ref := app.Spec.Secrets["T"]; isNamed && !strings.HasSuffix(ref, broken) {
						tc.t.Errorf("got the reference %s, want version %s", ref, broken)
					}

					// A plan shows this as a change.
					if !app.Status.Rollout.HasOutdatedContents() {
						tc.t.Errorf("got the rollout %+v, want outdated contents", app.Status.Rollout)
					}

					r.deletePod()
					r.requirePods("good:1", first)
					r.requireNotice(true)

					r.requirePods("good:1", r.write("first", "good:1"))
					r.requireNotice(false)

					r.write("broken", "good:1")
					r.requirePods(image, r.write("repaired", image))
					r.requireNotice(false)
				})
			})
		}
	}
}

func TestRollbackOfImageKeepsNewSecret(t *testing.T) {
	for _, more := range []string{"", `,"update":{"surge":0}`} {
		runCluster(t, 1, nil, func(tc *testCluster) {
			r := secretRelease{testCluster: tc, isNamed: true, more: more}
			r.start()

			r.requirePods("good:1", r.write("second", "bad:1"))
			r.requireNotice(false)
		})
	}
}

func TestEarlierSecretDoesNotReturnAfterItsLastPod(t *testing.T) {
	for _, isNamed := range []bool{false, true} {
		runCluster(t, 1, nil, func(tc *testCluster) {
			r := secretRelease{testCluster: tc, isNamed: isNamed, more: `,"update":{"surge":0}`}
			r.start()

			broken := r.write("broken", "good:1")
			r.deletePod()
			r.requirePods("good:1", broken)
			r.requireNotice(false)
			tc.requirePhase(&tc.getApp("web").Status.Rollout, api.RolloutFailed)
		})
	}
}

// TestCrashOnDataKeepsNewVersion replaces a pod that has never been ready.
func TestCrashOnDataKeepsNewVersion(t *testing.T) {
	for name, more := range map[string]string{
		"volume":   withVolume,
		"pause":    withVolume + `,"update":{"on_failure":"pause"}`,
		"stateful": `,"stateful":{},"mounts":{"/data":{"volume":"own","size":"64Mi"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 1, nil, func(tc *testCluster) {
				tc.putSpec(api.Volumes.Info(), "data", `{"size":"64Mi"}`)

				r := secretRelease{testCluster: tc, isNamed: true, more: more}
				version := r.write("first", "good:1")

				r.write("first", "bad:2")
				tc.requirePhase(&tc.getApp("web").Status.Rollout, api.RolloutPaused)

				r.deletePod()
				r.requirePods("bad:2", version)
			})
		})
	}
}

// TestRolloutIsRefusedInItsFirstPlan checks a rollout that starts and is rolled back in one write.
func TestRolloutIsRefusedInItsFirstPlan(t *testing.T) {
	var isRefusing atomic.Bool

	refuse := func(tc *testCluster, next http.Handler) http.Handler {
		refusing := refusePods(api.Invalid)(tc, next)

		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if isRefusing.Load() {
				refusing.ServeHTTP(w, r)
			} else {
				next.ServeHTTP(w, r)
			}
		})
	}

	runCluster(t, 1, refuse, func(tc *testCluster) {
		tc.completeApp("web", `{"image":"good:1"}`)
		isRefusing.Store(true)

		failed := tc.rollOut("web", `{"image":"good:2"}`, time.Minute)
		tc.requirePhase(failed, api.RolloutRolledBack)

		rollback := tc.getApp("web").Status.Rollout
		if !strings.Contains(string(failed.Spec), "good:2") || !strings.Contains(string(rollback.Spec), "good:1") {
			tc.t.Errorf("got the specs %s and %s, want good:2 in the failed rollout and good:1 in its rollback",
				failed.Spec, rollback.Spec)
		}
	})
}
