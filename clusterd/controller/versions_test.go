package controller

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// putConfig writes config web, and returns the hash of its version.
func (tc *testCluster) putConfig(level string) string {
	tc.t.Helper()

	c := &api.Config{
		Meta: api.Meta{Name: "web", Namespace: tc.ns},
		Spec: api.ConfigSpec{Data: map[string]string{"level": level}},
	}
	if _, err := client.Of(tc.client, api.Configs).Put(tc.ctx, c); err != nil {
		tc.t.Fatal(err)
	}

	return c.Spec.Hash("config/web")
}

func (tc *testCluster) putSecret(data map[string]string) *api.Secret {
	tc.t.Helper()

	s, err := client.Of(tc.client, api.Secrets).Put(tc.ctx, &api.Secret{
		Meta: api.Meta{Name: "db", Namespace: tc.ns},
		Spec: api.SecretSpec{Data: data},
	})
	if err != nil {
		tc.t.Fatal(err)
	}

	return s
}

// putBadSecret writes a version of the secret with which pods fail. Its hash is known only afterwards,
// so the machine of the node starts no pod until then.
func (tc *testCluster) putBadSecret(node string, data map[string]string) {
	tc.t.Helper()

	m := tc.machine[node]

	m.mu.Lock()
	defer m.mu.Unlock()

	tc.badVersions.Store(tc.putSecret(data).Spec.Hash, true)
}

// waitForVersion waits until an app has rolled out a version of a config or secret.
func (tc *testCluster) waitForVersion(app, of, hash string) {
	tc.t.Helper()
	tc.waitFor(app+" has rolled out "+of+" "+hash, 2*time.Minute, func() bool {
		ro := tc.getApp(app).Status.Rollout
		return ro.Phase == api.RolloutComplete && ro.Contents[of] == hash
	})
}

const usesConfig = `{"image":"good:1","replicas":2,"configs":{"LEVEL":"web/level"},"update":{"healthy_for":"2s"}}`

// TestConfigRollsItsApps checks that a changed config is rolled out in the same generation, and only
// to apps that use it.
func TestConfigRollsItsApps(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		one := tc.putConfig("info")
		generation := tc.applyApp("api", usesConfig)
		tc.applyApp("other", `{"image":"good:1","update":{"healthy_for":"2s"}}`)
		tc.waitForVersion("api", "config/web", one)
		two := tc.putConfig("debug")
		tc.waitForVersion("api", "config/web", two)

		st := tc.getApp("api").Status
		if st.Rollout.Generation != generation || st.Rollout.Reason != "change of config/web" ||
			st.History[0].Contents["config/web"] != one {
			t.Errorf("rollout = %+v after %+v, want a change of config/web from %s in generation %d",
				st.Rollout, st.History[0], one, generation)
		}

		for _, p := range tc.listPods() {
			if p.Spec.App == "api" && !p.Meta.IsDeleting() && p.Spec.Contents["config/web"] != two {
				t.Errorf("%s has versions %v, want %s", p.Meta.Name, p.Spec.Contents, two)
			}
		}

		if other := tc.getApp("other").Status; other.Rollout.Number != 1 {
			t.Errorf("an app that does not use it rolled out %d times", other.Rollout.Number)
		}
	})
}

// TestConfigRollsBackWithItsApp checks that a config version with which an app fails is reverted for
// all apps, so that the declared version is the one that runs.
func TestConfigRollsBackWithItsApp(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		one := tc.putConfig("info")
		tc.applyApp("api", usesConfig)
		tc.applyApp("batch", strings.Replace(usesConfig, `"replicas":2`, `"replicas":1`, 1))
		tc.waitForVersion("api", "config/web", one)
		tc.waitForVersion("batch", "config/web", one)
		tc.badVersions.Store(api.ConfigSpec{Data: map[string]string{"level": "loud"}}.Hash("config/web"), true)
		two := tc.putConfig("loud")
		tc.waitFor("the previous version of the config is restored", time.Minute, func() bool {
			c, err := client.Of(tc.client, api.Configs).Get(tc.ctx, tc.ns, "web")
			return err == nil && c.Spec.Data["level"] == "info"
		})
		tc.waitForVersion("api", "config/web", one)
		tc.waitForVersion("batch", "config/web", one)
		time.Sleep(2 * time.Minute)

		c, err := client.Of(tc.client, api.Configs).Get(tc.ctx, tc.ns, "web")
		if err != nil || c.Meta.Generation != 3 || c.Status.Hash != one || !strings.Contains(c.Status.Message, two) ||
			!strings.Contains(c.Status.Message, "exited with code 7") {
			t.Errorf("config = %+v (error: %v), want version %s in generation 3, and why %s failed", c, err, one, two)
		}

		failed := 0
		for _, app := range []string{"api", "batch"} {
			st := tc.getApp(app).Status
			if st.Rollout.Phase != api.RolloutComplete || st.Rollout.Contents["config/web"] != one ||
				st.Rollout.Number > 4 {
				t.Errorf("rollout of %s = %+v, want at most the fourth, complete with version %s", app, st.Rollout, one)
			}

			for _, ro := range st.History {
				if ro.Phase == api.RolloutRolledBack && ro.Contents["config/web"] == two &&
					ro.Cause.Reason == api.ReasonCrashLoop {
					failed++
				}
			}
		}

		if failed == 0 {
			t.Error("no app has a rollout that failed with the version")
		}
	})
}

// TestFailedRolloutLeavesTheSecret checks that previous values, which may have leaked, stay only in the pods of the app
// that has failed.
func TestFailedRolloutLeavesTheSecret(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		one := tc.putSecret(map[string]string{"url": "postgres://one"})
		tc.applyApp("api", `{"image":"good:1","secrets":{"URL":"db/url"},"update":{"healthy_for":"2s"}}`)
		tc.waitForVersion("api", "secret/db", one.Spec.Hash)
		tc.applyApp("idle", `{"image":"good:1","replicas":0,"secrets":{"URL":"db/url"}}`)
		two := tc.putSecret(map[string]string{"url": "postgres://two"})
		tc.waitForVersion("api", "secret/db", two.Spec.Hash)
		time.Sleep(time.Minute)

		running := tc.listPodUIDs("api")

		tc.putBadSecret("w1", map[string]string{"url": "postgres://broken"})
		time.Sleep(15 * time.Minute)

		s, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "db")
		if err != nil || s.Meta.Generation != 3 {
			t.Fatalf("got the secret %+v (%v), want generation 3", s, err)
		}

		st := tc.getApp("api").Status
		if !st.HasRolledBack() || st.Rollout.Number != 4 || !slices.Contains(tc.listPodUIDs("api"), running[0]) {
			t.Errorf("got the rollout %+v, want one rollback that keeps the running pod", st.Rollout)
		}

		tc.waitForVersion("idle", "secret/db", s.Spec.Hash)
		tc.waitForVersion("api", "secret/db", tc.putSecret(map[string]string{"url": "postgres://three"}).Spec.Hash)
	})
}

// TestFailedReleaseKeepsSecret checks that the failed release of an app does not restore the previous
// version of a secret that another app uses: neither if the image is the cause, nor if the other app
// runs with the new version. The failed app gets the new version with its previous image.
func TestFailedReleaseKeepsSecret(t *testing.T) {
	for _, image := range []string{"absent:1", "bad:1"} {
		t.Run(image, func(t *testing.T) {
			runCluster(t, 2, nil, func(tc *testCluster) {
				const spec = `{"image":"good:1","secrets":{"URL":"db/url"},"update":{"healthy_for":"1s"}}`
				one := tc.putSecret(map[string]string{"url": "postgres://one"})
				tc.applyApp("good", spec)
				tc.applyApp("other", spec)
				tc.waitForVersion("good", "secret/db", one.Spec.Hash)
				tc.waitForVersion("other", "secret/db", one.Spec.Hash)
				generation := tc.applyApp("other", strings.Replace(spec, "good:1", image, 1))
				two := tc.putSecret(map[string]string{"url": "postgres://two"})

				ro := tc.waitForRollout("other", generation, time.Minute)
				if ro.Phase != api.RolloutRolledBack && ro.Phase != api.RolloutSuperseded {
					t.Errorf("rollout is %s, want it rolled back or superseded", ro.Phase)
				}

				time.Sleep(2 * time.Minute)

				s, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "db")
				if err != nil || s.Spec.Hash != two.Spec.Hash {
					t.Errorf("the secret has version %s, want %s: %v", s.Spec.Hash, two.Spec.Hash, err)
				}

				for _, name := range []string{"good", "other"} {
					app := tc.getApp(name)
					ro := app.Status.Rollout
					if app.Spec.Image != "good:1" || ro.Phase != api.RolloutComplete ||
						ro.Contents["secret/db"] != two.Spec.Hash || ro.Number > 5 {
						t.Errorf("%s has image %s and rollout %+v, want good:1, complete with version %s",
							name, app.Spec.Image, ro, two.Spec.Hash)
					}
				}
			})
		})
	}
}

// TestChangeUsesEarlierContents writes a config and a secret, and then changes a workload that uses them, as one
// terraform apply does. The controllers see each kind with a different delay.
func TestChangeUsesEarlierContents(t *testing.T) {
	const spec = `{"image":"good:%d","configs":{"LEVEL":"web/level"},"secrets":{"URL":"db/url"}%s}`

	usedByNextRun := func(tc *testCluster) map[string]string {
		time.Sleep(30 * time.Second)
		return slices.MaxFunc(tc.listPodsOfJob("migrate"), workload.CompareAge).Spec.Contents
	}

	tests := map[string]func(tc *testCluster, round int) (used map[string]string){
		"app": func(tc *testCluster, round int) map[string]string {
			tc.rollOut("api", fmt.Sprintf(spec, round, ""), time.Minute)

			ro := tc.getApp("api").Status.Rollout
			if ro.Reason != "" {
				tc.t.Errorf("generation %d needed another rollout: %s", ro.Generation, ro.Reason)
			}

			return ro.Contents
		},
		"restart": func(tc *testCluster, _ int) map[string]string {
			tc.applyApp("api", fmt.Sprintf(spec, 1, ""))
			at := tc.restartApp("api")
			time.Sleep(time.Minute)

			st := tc.getApp("api").Status
			if len(st.History) > 0 && st.History[0].Restarted.Equal(at) {
				tc.t.Errorf("the restart needed another rollout: %s", st.Rollout.Reason)
			}

			return st.Rollout.Contents
		},
		"job": func(tc *testCluster, round int) map[string]string {
			tc.applyJob("migrate", fmt.Sprintf(spec, round, ""))

			return usedByNextRun(tc)
		},
		"requested run": func(tc *testCluster, _ int) map[string]string {
			tc.applyJob("migrate", fmt.Sprintf(spec, 1, `,"schedule":"@yearly"`))
			tc.requestRun("migrate")

			return usedByNextRun(tc)
		},
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			s := &faults{rng: rand.New(rand.NewPCG(1, 1)), delay: time.Second}
			runFaultyCluster(t, 1, s, nil, func(tc *testCluster) {
				for round := range 8 {
					want := map[string]string{
						"config/web": tc.putConfig(fmt.Sprint(round)),
						"secret/db":  tc.putSecret(map[string]string{"url": fmt.Sprint(round)}).Spec.Hash,
					}
					if got := change(tc, round); !maps.Equal(got, want) {
						t.Errorf("change %d uses the versions %v, want %v", round, got, want)
					}
				}
			})
		})
	}
}

// TestMissingSecret checks that a rollout without its secret fails before any pod is created,
// continues when the secret is written, and that running pods do not depend on it.
func TestMissingSecret(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		generation := tc.applyApp("api",
			`{"image":"good:1","secrets":{"DATABASE_URL":"db/url"},"update":{"healthy_for":"0s"}}`)

		ro := tc.waitForRollout("api", generation, workload.ContentGrace+5*time.Second)
		tc.requireFailure(ro, api.RolloutFailed, api.ReasonMissingSecret)

		want := "the secret in secrets.DATABASE_URL does not exist; create it, or correct the reference"
		if ro.Cause.Message != want {
			t.Fatalf("cause = %q, want %q", ro.Cause.Message, want)
		}

		if m := tc.getApp("api").Status.Message; !strings.Contains(m, ro.Cause.Message) {
			t.Errorf("the status message is %q, want the cause of the rollout", m)
		}

		tc.putSecret(map[string]string{"user": "x"})
		time.Sleep(time.Minute)

		if pods := tc.listPods(); len(pods) > 0 {
			t.Errorf("%d pods exist without their secret", len(pods))
		}

		hash := tc.putSecret(map[string]string{"url": "postgres://x"}).Spec.Hash
		tc.waitForVersion("api", "secret/db", hash)

		if err := client.Of(tc.client, api.Secrets).Delete(tc.ctx, tc.ns, "db", ""); err != nil {
			t.Fatal(err)
		}

		time.Sleep(3 * time.Minute)

		if st := tc.getApp("api").Status; st.Rollout.Phase != api.RolloutComplete || st.Ready != 1 {
			t.Errorf("status without the secret = %+v, want a complete rollout and a ready pod", st)
		}

		for _, p := range tc.listPods() {
			if err := client.Of(tc.client, api.Pods).Delete(tc.ctx, tc.ns, p.Meta.Name, ""); err != nil {
				t.Fatal(err)
			}
		}

		tc.waitFor("the deleted pod is replaced with the previous version", time.Minute, func() bool {
			return tc.countReady("") == 1
		})
	})
}

// TestMissingSecretOfJob checks that a run without its secret fails with the same message.
func TestMissingSecretOfJob(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		jobs := client.Of(tc.client, api.Jobs)

		job := &api.Job{Meta: api.Meta{Name: "tidy", Namespace: tc.ns}}
		job.Spec.Image = "good:1"
		job.Spec.Secrets = map[string]string{"URL": "db/url"}
		if _, err := jobs.Create(tc.ctx, job); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the run fails", workload.ContentGrace+5*time.Second, func() bool {
			j, err := jobs.Get(tc.ctx, tc.ns, "tidy")

			return err == nil && len(j.Status.Runs) == 1 && j.Status.Runs[0].Phase == api.RunFailed &&
				j.Status.Runs[0].Cause.Reason == "missing_secret" &&
				strings.HasPrefix(j.Status.Runs[0].Cause.Message, "the secret in secrets.URL does not exist")
		})

		if pods := tc.listPods(); len(pods) > 0 {
			t.Errorf("%d pods exist without their secret", len(pods))
		}
	})
}
