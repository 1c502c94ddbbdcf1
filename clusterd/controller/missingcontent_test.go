package controller

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// deleteContent deletes a config or secret, such as config/web.
func (tc *testCluster) deleteContent(of string) {
	tc.t.Helper()

	var err error
	if ref := api.ContentRef(tc.ns, of); ref.Kind == api.Configs.Name {
		err = client.Of(tc.client, api.Configs).Delete(tc.ctx, tc.ns, ref.Name, "")
	} else {
		err = client.Of(tc.client, api.Secrets).Delete(tc.ctx, tc.ns, ref.Name, "")
	}

	if err != nil {
		tc.t.Fatal(err)
	}
}

// restartApp requests new pods of an app.
func (tc *testCluster) restartApp(name string) time.Time {
	tc.t.Helper()

	a := tc.getApp(name)
	a.Status.Intent.Restart = api.Now()
	if _, err := client.Of(tc.client, api.Apps).PutPart(tc.ctx, a, "intent"); err != nil {
		tc.t.Fatal(err)
	}

	return a.Status.Intent.Restart
}

const usesBoth = `{"image":"good:1","configs":{"LEVEL":"web/level"},"secrets":{"URL":"db/url"},` +
	`"update":{"healthy_for":"2s"}}`

// TestSecretChangesWithoutConfig does what Terraform does when a config is renamed and a secret
// changed: it deletes the config, changes the secret, and changes the app last.
func TestSecretChangesWithoutConfig(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		level := tc.putConfig("info")
		one := tc.putSecret(map[string]string{"url": "postgres://one"})
		tc.applyApp("api", usesBoth)
		tc.waitForVersion("api", "secret/db", one.Spec.Hash)
		tc.deleteContent("config/web")
		two := tc.putSecret(map[string]string{"url": "postgres://two"})
		tc.waitForVersion("api", "secret/db", two.Spec.Hash)

		st := tc.getApp("api").Status
		if st.Rollout.Contents["config/web"] != level {
			t.Errorf("the rollout has %v, want the last version %s of the config", st.Rollout.Contents, level)
		}

		if st.Missing == nil || !strings.Contains(st.Missing.Message, "config web does not exist") {
			t.Errorf("the app misses %+v, want a cause that names the config", st.Missing)
		}

		at := tc.restartApp("api")
		tc.waitFor("the restart is complete", time.Minute, func() bool {
			ro := tc.getApp("api").Status.Rollout
			return ro.Restarted.Equal(at) && ro.Phase == api.RolloutComplete
		})
		generation := tc.applyApp("api", strings.Replace(usesBoth, `"configs":{"LEVEL":"web/level"},`, "", 1))
		tc.waitForRollout("api", generation, time.Minute)

		if st := tc.getApp("api").Status; st.Missing != nil {
			t.Errorf("an app that names no config misses %+v, want nothing", st.Missing)
		}
	})
}

// TestSecretChangesAfterRollback checks that changes are rolled out after a rollback to a spec with a
// deleted config.
func TestSecretChangesAfterRollback(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.putConfig("info")
		one := tc.putSecret(map[string]string{"url": "postgres://one"})
		tc.applyApp("api", usesBoth)
		tc.waitForVersion("api", "secret/db", one.Spec.Hash)
		tc.deleteContent("config/web")

		generation := tc.applyApp("api", `{"image":"bad:2","secrets":{"URL":"db/url"},"update":{"healthy_for":"2s"}}`)
		tc.requirePhase(tc.waitForRollout("api", generation, time.Minute), api.RolloutRolledBack)

		tc.waitForVersion("api", "secret/db", one.Spec.Hash)
		time.Sleep(2 * time.Minute)
		two := tc.putSecret(map[string]string{"url": "postgres://two"})
		tc.waitForVersion("api", "secret/db", two.Spec.Hash)
	})
}

// TestConfigLosesKey checks that an app uses the previous version of a config which lost a key that it
// needs.
func TestConfigLosesKey(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		level := tc.putConfig("info")
		one := tc.putSecret(map[string]string{"url": "postgres://one"})
		tc.applyApp("api", usesBoth)
		tc.waitForVersion("api", "secret/db", one.Spec.Hash)

		c := &api.Config{
			Meta: api.Meta{Name: "web", Namespace: tc.ns},
			Spec: api.ConfigSpec{Data: map[string]string{"other": "x"}},
		}
		if _, err := client.Of(tc.client, api.Configs).Put(tc.ctx, c); err != nil {
			t.Fatal(err)
		}

		two := tc.putSecret(map[string]string{"url": "postgres://two"})
		tc.waitForVersion("api", "secret/db", two.Spec.Hash)

		st := tc.getApp("api").Status
		if st.Rollout.Contents["config/web"] != level || st.Missing == nil ||
			!strings.Contains(st.Missing.Message, "config web has no key level") {
			t.Errorf("the app has %v and misses %+v, want version %s and the key level",
				st.Rollout.Contents, st.Missing, level)
		}
	})
}

// TestRolloutLacksMissingConfig checks that each rollout of an app with a config that never existed
// fails, and names the config.
func TestRolloutLacksMissingConfig(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.putSecret(map[string]string{"url": "postgres://one"})
		generation := tc.applyApp("api", usesBoth)
		tc.waitForRollout("api", generation, workload.ContentGrace+5*time.Second)
		ended := func(what string, is func(api.Rollout) bool) {
			t.Helper()
			tc.waitFor("the rollout of "+what+" ends", workload.ContentGrace+5*time.Second, func() bool {
				ro := tc.getApp("api").Status.Rollout
				return is(ro) && ro.Phase == api.RolloutFailed && ro.Cause.Reason == api.ReasonMissingConfig
			})
		}
		two := tc.putSecret(map[string]string{"url": "postgres://two"})
		ended("a secret", func(ro api.Rollout) bool { return ro.Contents["secret/db"] == two.Spec.Hash })
		at := tc.restartApp("api")
		ended("a restart", func(ro api.Rollout) bool { return ro.Restarted.Equal(at) })
	})
}

// TestJobUsesLastVersion checks that a job with a deleted secret uses its last version, which is kept
// while an app or job refers to the secret. The controllers see changes late.
func TestJobUsesLastVersion(t *testing.T) {
	for seed := range uint64(chooseCount(t, 8, 2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := &faults{rng: rand.New(rand.NewPCG(seed, 3)), delay: time.Duration(seed) * 300 * time.Millisecond}
			testJobUsesLastVersion(t, s)
		})
	}
}

func testJobUsesLastVersion(t *testing.T, s *faults) {
	runFaultyCluster(t, 1, s, nil, func(tc *testCluster) {
		last := tc.putSecret(map[string]string{"username": "ada", "password": "x"}).Spec.Hash
		jobs := client.Of(tc.client, api.Jobs)
		job := &api.Job{Meta: api.Meta{Name: "tidy", Namespace: tc.ns}}
		job.Spec.Image = "good:1"
		job.Spec.PullSecret = "db"
		job.Spec.Schedule = "* * * * *"

		job, err := jobs.Create(tc.ctx, job)
		if err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the job is seen to use the secret", 30*time.Second, func() bool {
			s, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "db")
			return err == nil && len(s.Status.UsedBy) == 1 && s.Status.UsedBy[0] == "job/tidy"
		})
		tc.deleteContent("secret/db")
		tc.waitFor("a run succeeds with the last version", 2*time.Minute, func() bool {
			j, err := jobs.Get(tc.ctx, tc.ns, "tidy")

			return err == nil && len(j.Status.Runs) > 0 && j.Status.Runs[0].Phase == api.RunSucceeded &&
				j.Status.Missing != nil
		})

		for _, p := range tc.listPods() {
			if p.Spec.Contents["secret/db"] != last {
				t.Errorf("%s has %v, want %s", p.Meta.Name, p.Spec.Contents, last)
			}
		}

		if err := jobs.Delete(tc.ctx, tc.ns, "tidy", job.Meta.UID); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("no version is kept", time.Minute, func() bool {
			versions, _, err := client.Of(tc.client, api.Contents).List(tc.ctx, tc.ns, nil)
			return err == nil && len(versions) == 0
		})
	})
}

// TestDefaultPullSecret checks that new pods get the default pull secret of their namespace. Pods
// wait for a missing secret, and start as soon as it exists. Setting or changing the default
// replaces no pods.
func TestDefaultPullSecret(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		setDefault := func(secret string) {
			ns := &api.Namespace{
				Meta: api.Meta{Name: tc.ns},
				Spec: api.NamespaceSpec{Defaults: &api.Defaults{PullSecret: secret}},
			}
			if _, err := client.Of(tc.client, api.Namespaces).Put(tc.ctx, ns); err != nil {
				t.Fatal(err)
			}

			synctest.Wait() // the controllers know the default
		}

		const spec = `{"image":"good:1","update":{"healthy_for":"1s"}}`
		before := tc.completeApp("old", spec)
		setDefault("db")
		generation := tc.applyApp("web", spec)
		job := tc.applyJob("once", `{"image":"good:1"}`)

		missing := "the secret in pull_secret does not exist; create it, or correct the reference " +
			"in the defaults of namespace " + tc.ns
		tc.waitFor("app and job name the missing secret", 5*time.Second, func() bool {
			app := api.Deref(tc.getApp("web").Status.Refused)
			job := api.Deref(tc.getJob("once").Status.Refused)

			return app.Reason == api.ReasonMissingSecret && job.Reason == api.ReasonMissingSecret &&
				strings.Contains(app.Message, missing)
		})

		tc.putSecret(map[string]string{"username": "ada", "password": "one"})
		tc.waitFor("the app names the missing key", 5*time.Second, func() bool {
			return strings.Contains(api.Deref(tc.getApp("web").Status.Refused).Message, "secret db has no key registry")
		})

		one := tc.putSecret(map[string]string{"registry": "r.example", "username": "ada", "password": "one"})
		tc.waitFor("the pods start at once", 5*time.Second, func() bool { return tc.getApp("web").Status.Ready == 1 })

		if run := tc.waitForRun("once", job.Meta.Generation, time.Minute); run.Phase != api.RunSucceeded {
			t.Errorf("run = %+v, want it succeeded", run)
		}

		ro := tc.waitForRollout("web", generation, time.Minute)
		if ro.Phase != api.RolloutComplete || ro.Revision != before.Revision {
			t.Errorf("the rollout is %+v, want revision %s, which the same app has without the default",
				ro, before.Revision)
		}

		tc.putSecret(map[string]string{"registry": "r.example", "username": "ada", "password": "two"})
		setDefault("")
		time.Sleep(time.Minute)

		for _, p := range tc.listPods() {
			want := map[string]string{"web": "db"}[p.Spec.App]
			hasOtherVersion := want != "" && p.Spec.Contents["secret/db"] != one.Spec.Hash
			if p.Spec.App != "" && (p.Spec.PullSecret != want || hasOtherVersion) {
				t.Errorf("%s has pull_secret %q and contents %v, want %q in its first version",
					p.Meta.Name, p.Spec.PullSecret, p.Spec.Contents, want)
			}
		}

		if n := len(tc.getApp("old").Status.History) + len(tc.getApp("web").Status.History); n != 0 {
			t.Errorf("the default caused %d rollouts, want none", n)
		}
	})
}

// TestGrownConfigStopsNoPod checks that a config which no longer fits the budget of a pod fails the rollout before
// a pod stops for it, and that the app continues once it fits again.
func TestGrownConfigStopsNoPod(t *testing.T) {
	const files = `"image":"good:1","memory":"4Mi","mounts":{"/a":{"config":"web"},"/b":{"config":"web"},
		"/c":{"config":"web"},"/d":{"config":"web"}}`

	for _, mode := range []string{
		`"update":{"strategy":"recreate"}`,
		`"stateful":{}`,
		`"update":{"on_failure":"pause"}`,
	} {
		runCluster(t, 1, nil, func(tc *testCluster) {
			tc.putConfig("info")
			tc.rollOut("web", "{"+files+","+mode+"}", time.Minute)
			uid := tc.listPods()[0].Meta.UID

			tc.putConfig(strings.Repeat("x", 200_000))
			time.Sleep(time.Minute)

			if ro := tc.getApp("web").Status.RolloutOfNumber(2); api.Deref(ro.Cause).Reason != api.ReasonFilesTooLarge {
				t.Errorf("%s: got the cause %+v, want files_too_large", mode, ro.Cause)
			}

			if pods := tc.listPods(); len(pods) != 1 || pods[0].Meta.UID != uid || !pods[0].Status.Ready {
				t.Errorf("%s: got the pods %+v, want only the first one", mode, pods)
			}

			tc.applyApp("web", `{"replicas":2,`+files+","+mode+"}")
			tc.waitForVersion("web", "config/web", tc.putConfig("debug"))
		})
	}
}
