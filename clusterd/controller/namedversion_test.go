package controller

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// writeToken writes the secret api, and returns the reference to its key with the version.
func (tc *testCluster) writeToken(value string) string {
	return api.FormatContentKey("api", "token", tc.writeSecret(map[string]string{"token": value}))
}

// writeSecret writes the secret api, and returns its version.
func (tc *testCluster) writeSecret(data map[string]string) string {
	secret, err := client.Of(tc.client, api.Secrets).Put(tc.ctx, &api.Secret{
		Meta: api.Meta{Namespace: tc.ns, Name: "api"},
		Spec: api.SecretSpec{Data: data},
	})
	if err != nil {
		tc.t.Fatal(err)
	}

	return secret.Spec.Hash
}

// TestNamedVersionRollsOutWithTheSpec checks that an app gets a version that it names only with its own change,
// in one rollout, and that a rollback restores the image, but neither the version nor the secret.
func TestNamedVersionRollsOutWithTheSpec(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		spec := func(image, ref string) string { return fmt.Sprintf(`{"image":%q,"secrets":{"T":%q}}`, image, ref) }
		requireRollout := func(number int64, ref string) {
			t.Helper()
			time.Sleep(5 * time.Minute) // unused versions are removed by then

			_, _, version := api.ContentKey(ref)

			ro := tc.getApp("web").Status.Rollout
			if ro.Number != number || ro.Phase != api.RolloutComplete || ro.Contents["secret/api"] != version {
				t.Fatalf("got the rollout %+v, want number %d complete with version %s", ro, number, version)
			}
		}

		first := tc.writeToken("first")
		tc.applyApp("web", spec("good:1", first))

		second := tc.writeToken("second")
		requireRollout(1, first)

		tc.applyApp("web", spec("good:2", second))
		requireRollout(2, second)

		third := tc.writeToken("third")
		tc.requirePhase(tc.rollOut("web", spec("bad:3", third), 10*time.Minute), api.RolloutRolledBack)
		requireRollout(5, third) // after the rollback

		secret, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "api")
		if err != nil || secret.Meta.Generation != 3 {
			t.Errorf("got the secret %+v (%v), want it as it was written", secret, err)
		}

		missing := tc.rollOut("web", spec("good:2", "api/token@0000000000000000"), time.Minute)
		tc.requireFailure(missing, api.RolloutRolledBack, api.ReasonMissingSecret)
	})
}

// TestJobKeepsNamedVersion checks that a version is kept for a job that has not run with it yet.
func TestJobKeepsNamedVersion(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		job := &api.Job{Meta: api.Meta{Namespace: tc.ns, Name: "report"}}
		job.Spec.Image = "good:1"
		job.Spec.Schedule = "0 0 1 6 *"
		job.Spec.Secrets = map[string]string{"T": tc.writeToken("first")}

		if _, err := client.Of(tc.client, api.Jobs).Create(tc.ctx, job); err != nil {
			t.Fatal(err)
		}

		tc.writeToken("second")
		tc.writeToken("third")
		time.Sleep(5 * time.Minute)

		versions, _, err := client.Of(tc.client, api.Contents).List(tc.ctx, tc.ns, nil)
		if err != nil || len(versions) != 2 {
			t.Errorf("%d versions are kept (%v), want the named and the current one", len(versions), err)
		}
	})
}

// TestServerGetsSecretBeforeItsClients rotates a password that a job or a database makes valid, at the second attempt.
func TestServerGetsSecretBeforeItsClients(t *testing.T) {
	for server, install := range map[string]func(tc *testCluster, image, ref string){
		"job/setup": func(tc *testCluster, image, ref string) {
			tc.applyJob("setup", fmt.Sprintf(`{"image":%q,"secrets":{"T":%q},"retries":0}`, image, ref))
		},
		"app/db": func(tc *testCluster, image, ref string) {
			tc.applyApp("db", fmt.Sprintf(`{"image":%q,"secrets":{"T":%q},"stateful":{}}`, image, ref))
		},
	} {
		t.Run(server, func(t *testing.T) {
			runCluster(t, 2, nil, func(tc *testCluster) {
				want := func(ref, awaits string) {
					tc.t.Helper()
					time.Sleep(3 * time.Minute)

					_, _, version := api.ContentKey(ref)
					st := tc.getApp("web").Status

					held := st.SecretWaits["secret/api"]
					if got := st.Rollout.Contents["secret/api"]; got != version || held.Awaits != awaits {
						tc.t.Fatalf("got version %s, awaiting %q, want %s and %q", got, held.Awaits, version, awaits)
					}
				}

				first := tc.writeToken("first")
				install(tc, "good:1", first)
				tc.applyJob("unapplied", fmt.Sprintf(`{"image":"good:1","secrets":{"T":%q}}`, first))
				tc.applyApp("web", `{"image":"good:1","secrets":{"T":"api/token"}}`)
				want(first, "")

				second := tc.writeToken("second")
				want(first, server)

				install(tc, "bad:1", second)
				tc.applyApp("web", `{"image":"good:2","secrets":{"T":"api/token"}}`)
				want(first, server)

				install(tc, "good:1", second)
				want(second, "")
			})
		})
	}
}

func TestFailedClientDoesNotRestoreInstalledSecret(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const job = `{"image":"good:1","secrets":{"T":%q}}`

		tc.runJob("setup", fmt.Sprintf(job, tc.writeToken("first")), time.Minute)
		tc.rollOut("web", `{"image":"good:1","secrets":{"T":"api/token"}}`, time.Minute)

		second := tc.writeToken("second")
		tc.applyJob("setup", fmt.Sprintf(job, second))
		tc.applyApp("web", `{"image":"bad:1","secrets":{"T":"api/token"}}`) // it fails after the job has ended
		time.Sleep(3 * time.Minute)

		_, _, want := api.ContentKey(second)
		if got := tc.getApp("web").Status.Rollout.Contents["secret/api"]; got != want {
			tc.t.Errorf("got version %s after the rollback, want %s", got, want)
		}

		secret, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "api")
		if err != nil || secret.Spec.Hash != want {
			tc.t.Errorf("got the secret %+v (%v), want version %s", secret, err, want)
		}
	})
}

func TestDatabaseDoesNotWaitForItsFailedMigration(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const job = `{"image":%q,"secrets":{"T":%q},"retries":0}`

		tc.runJob("migrate", fmt.Sprintf(job, "good:1", tc.writeToken("first")), time.Minute)
		tc.rollOut("db", `{"image":"good:1","secrets":{"T":"api/token"},"stateful":{}}`, time.Minute)

		second := tc.writeToken("second")
		tc.runJob("migrate", fmt.Sprintf(job, "bad:1", second), time.Minute)

		_, _, version := api.ContentKey(second)
		tc.waitForVersion("db", "secret/api", version)
	})
}

func TestSecretIsHeldByKey(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const job = `{"image":"good:1","secrets":{"T":%q}}`

		write := func(value string) string { return tc.writeSecret(map[string]string{"cdn": value, "db": value}) }
		install := func(key, version string) {
			tc.runJob(key, fmt.Sprintf(job, api.FormatContentKey("api", key, version)), time.Minute)
		}

		first := write("first")
		install("cdn", first)
		install("db", first)
		tc.rollOut("static", `{"image":"good:1","secrets":{"C":"api/cdn"}}`, time.Minute)
		tc.rollOut("web", `{"image":"good:1","secrets":{"C":"api/cdn","D":"api/db"}}`, time.Minute)
		tc.rollOut("whole", `{"image":"good:1","mounts":{"/keys":{"secret":"api"}}}`, time.Minute)

		second := write("second")
		install("cdn", second)
		tc.waitForVersion("static", "secret/api", second)

		// A version is a hash of its values, so a dry run names the one that has only the new cdn.
		var mixed api.Secret

		values := api.Secret{Spec: api.SecretSpec{Data: map[string]string{"cdn": "second", "db": "first"}}}
		values.Meta = api.Meta{Namespace: tc.ns, Name: "api"}
		secretPath := client.Path(api.Secrets.Info(), tc.ns, "api")

		err := tc.client.Call(tc.ctx, http.MethodPut, secretPath, url.Values{"dry_run": {"true"}}, values, &mixed)
		if err != nil {
			tc.t.Fatal(err)
		}

		tc.waitForVersion("web", "secret/api", mixed.Spec.Hash)
		tc.waitForVersion("whole", "secret/api", mixed.Spec.Hash)

		var command api.Pod

		request := api.OneOffRequest{Args: []string{"sh"}}
		path := "/v1/namespaces/default/apps/web/one-off"
		err = tc.client.Call(tc.ctx, http.MethodPost, path, nil, request, &command)

		if got := command.Spec.Contents["secret/api"]; got != mixed.Spec.Hash {
			tc.t.Errorf("got version %s (%v) for a one-off command, want %s", got, err, mixed.Spec.Hash)
		}

		install("db", second)
		tc.waitForVersion("whole", "secret/api", second)
		tc.waitForVersion("web", "secret/api", second)
	})
}

// writeKeys writes the secret api, and returns the references to its keys, each with its own version.
func (tc *testCluster) writeKeys(data map[string]string) map[string]string {
	tc.writeSecret(data)

	secret, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "api")
	if err != nil {
		tc.t.Fatal(err)
	}

	refs := map[string]string{}
	for i, key := range secret.Effective.Keys {
		refs[key] = api.FormatContentKey("api", key, secret.Effective.KeyVersions[i])
	}

	time.Sleep(3 * time.Minute) // rollouts end, and unused versions are removed

	return refs
}

// listPodUIDs returns the pods of an app.
func (tc *testCluster) listPodUIDs(app string) (uids []string) {
	pods, _, err := client.Of(tc.client, api.Pods).List(tc.ctx, tc.ns, client.Filter{"app": {app}})
	if err != nil {
		tc.t.Fatal(err)
	}

	for _, pod := range pods {
		uids = append(uids, pod.Meta.UID)
	}

	return uids
}

func TestOnlyUsersOfAChangedKeyRestart(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		refs := tc.writeKeys(map[string]string{"a": "1", "b": "1"})
		uses := map[string]string{
			"named":    fmt.Sprintf(`"secrets":{"A":%q}`, refs["a"]),
			"followed": `"secrets":{"A":"api/a"}`,
			"mixed":    fmt.Sprintf(`"secrets":{"A":%q,"B":"api/b"}`, refs["a"]),
			"mounted":  `"mounts":{"/keys":{"secret":"api"}}`,
		}

		for app, use := range uses {
			tc.rollOut(app, `{"image":"good:1",`+use+`}`, time.Minute)
		}

		for _, step := range []struct {
			data     map[string]string
			restarts []string
		}{
			{map[string]string{"a": "1", "b": "2"}, []string{"mixed", "mounted"}},
			{map[string]string{"a": "1", "b": "2", "c": "1"}, []string{"mounted"}},
			{map[string]string{"a": "1", "b": "2"}, []string{"mounted"}},
			{map[string]string{"a": "2", "b": "2"}, []string{"followed", "mounted"}},
		} {
			before := map[string][]string{}
			for app := range uses {
				before[app] = tc.listPodUIDs(app)
			}

			tc.writeKeys(step.data)

			for app := range uses {
				got, want := !slices.Equal(tc.listPodUIDs(app), before[app]), slices.Contains(step.restarts, app)
				if got != want {
					tc.t.Errorf("%v: app %s has new pods: %t, want %t", step.data, app, got, want)
				}
			}
		}

		if got := tc.getApp("named").Status.Rollout.Number; got != 1 {
			tc.t.Errorf("got %d rollouts of the app that names its version, want 1", got)
		}

		// Newer versions have its value, too. None of them may supersede the rollback.
		pods := tc.listPodUIDs("named")
		failed := tc.rollOut("named", `{"image":"bad:1",`+uses["named"]+`}`, 10*time.Minute)
		tc.requirePhase(failed, api.RolloutRolledBack)
		time.Sleep(3 * time.Minute)

		if st := tc.getApp("named").Status; !st.HasRolledBack() || !slices.Equal(tc.listPodUIDs("named"), pods) {
			tc.t.Errorf("got the rollout %+v, want a rollback that keeps the pods", st.Rollout)
		}
	})
}

func TestOnlyAChangedKeyIsHeld(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const job = `{"image":"good:1","secrets":{"T":%q}}`

		refs := tc.writeKeys(map[string]string{"db": "1", "other": "1"})
		tc.runJob("setup", fmt.Sprintf(job, refs["db"]), time.Minute)
		tc.rollOut("web", `{"image":"good:1","secrets":{"D":"api/db","O":"api/other"}}`, time.Minute)

		requireHeld := func(pods []string, want bool) {
			tc.t.Helper()

			waits := tc.getApp("web").Status.SecretWaits
			if isSame := slices.Equal(tc.listPodUIDs("web"), pods); isSame != want || (len(waits) > 0) != want {
				tc.t.Fatalf("got the same pods: %t, and the waits %v, want held: %t", isSame, waits, want)
			}
		}

		// The job does not run again for these, so a hold would never end.
		for _, other := range []string{"2", "3", "4"} {
			pods := tc.listPodUIDs("web")
			tc.writeKeys(map[string]string{"db": "1", "other": other})
			requireHeld(pods, false)
		}

		pods := tc.listPodUIDs("web")
		refs = tc.writeKeys(map[string]string{"db": "2", "other": "4"})
		requireHeld(pods, true)

		tc.runJob("setup", fmt.Sprintf(job, refs["db"]), time.Minute)
		time.Sleep(3 * time.Minute)
		requireHeld(pods, false)
	})
}

func TestJobKeepsOneVersionWithItsKey(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		ref := tc.writeKeys(map[string]string{"a": "1", "b": "1"})["a"]
		tc.applyJob("report", fmt.Sprintf(`{"image":"good:1","schedule":"0 0 1 6 *","secrets":{"A":%q}}`, ref))

		tc.writeKeys(map[string]string{"a": "1", "b": "2"})
		tc.writeKeys(map[string]string{"a": "1", "b": "3"})
		tc.writeKeys(map[string]string{"a": "2", "b": "3"})

		versions, _, err := client.Of(tc.client, api.Contents).List(tc.ctx, tc.ns, nil)
		if err != nil || len(versions) != 2 {
			tc.t.Errorf("%d versions are kept (%v), want the named and the current one", len(versions), err)
		}
	})
}

func TestAFailedReleaseIgnoresOtherKeys(t *testing.T) {
	const uses = `"secrets":{"A":"api/a"}`

	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.writeKeys(map[string]string{"a": "1", "b": "1"})
		tc.rollOut("paused", `{"image":"good:1",`+uses+`}`, time.Minute)

		paused := tc.rollOut("paused", `{"image":"bad:1","update":{"on_failure":"pause"},`+uses+`}`, 10*time.Minute)
		tc.requirePhase(paused, api.RolloutPaused)
		tc.writeKeys(map[string]string{"a": "1", "b": "2"})

		if got := tc.getApp("paused").Status.Rollout; got.Number != 2 || got.Phase != api.RolloutPaused {
			tc.t.Errorf("got rollout %d in the phase %s, want that 2 stays paused", got.Number, got.Phase)
		}
	})
}

func TestAFailureRestoresNoKeyOfASecret(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		declared := func() string {
			secret, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "api")
			if err != nil {
				tc.t.Fatal(err)
			}

			return secret.Spec.Hash
		}

		broken := tc.writeSecret(map[string]string{"a": "broken", "b": "2", "c": "1"})
		tc.badVersions.Store(broken, true)

		refs := tc.writeKeys(map[string]string{"a": "1", "b": "1", "c": "1"})
		tc.runJob("setup", fmt.Sprintf(`{"image":"good:1","secrets":{"C":%q}}`, refs["c"]), time.Minute)
		tc.rollOut("web", `{"image":"good:1","secrets":{"A":"api/a"}}`, time.Minute)
		tc.rollOut("other", `{"image":"good:1","secrets":{"B":"api/b"}}`, time.Minute)

		// Somebody changes another key while a bad image rolls out.
		tc.applyApp("web", `{"image":"bad:1","secrets":{"A":"api/a"}}`)
		time.Sleep(time.Millisecond)

		good := tc.writeSecret(map[string]string{"a": "1", "b": "2", "c": "1"})
		time.Sleep(15 * time.Minute)

		if st := tc.getApp("web").Status; !st.HasRolledBack() || declared() != good {
			tc.t.Fatalf("got version %s and the rollout %+v, want %s and a rollback", declared(), st.Rollout, good)
		}

		tc.writeSecret(map[string]string{"a": "broken", "b": "2", "c": "1"})
		time.Sleep(15 * time.Minute)

		if got := declared(); got != broken {
			tc.t.Errorf("got version %s, want %s as it was written", got, broken)
		}
	})
}

// TestAFailureKeepsTheRegistryOfAnotherApp changes the only key that a pod uses without naming it.
func TestAFailureKeepsTheRegistryOfAnotherApp(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.writeSecret(map[string]string{"username": "u", "password": "p", "registry": "one.example.com"})
		tc.rollOut("web", `{"image":"good:1","pull_secret":"api"}`, time.Minute)
		tc.rollOut("other", `{"image":"good:1","pull_secret":"api","update":{"healthy_for":"0s"}}`, time.Minute)

		tc.applyApp("web", `{"image":"bad:1","pull_secret":"api"}`)
		time.Sleep(time.Millisecond)

		want := tc.writeSecret(map[string]string{"username": "u", "password": "p", "registry": "two.example.com"})
		time.Sleep(15 * time.Minute)

		secret, err := client.Of(tc.client, api.Secrets).Get(tc.ctx, tc.ns, "api")
		if err != nil || secret.Spec.Hash != want {
			tc.t.Errorf("got version %s and the error %v, want %s, with which other runs", secret.Spec.Hash, err, want)
		}
	})
}
