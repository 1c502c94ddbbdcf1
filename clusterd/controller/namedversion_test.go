package controller

import (
	"fmt"
	"net/http"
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
// in one rollout, and that a rollback restores image and version but not the secret.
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
		requireRollout(4, second)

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

		for _, app := range []string{"web", "whole"} {
			if got := tc.getApp(app).Status.Rollout.Contents["secret/api"]; got != first {
				tc.t.Errorf("got version %s for %s before job/db has run, want %s", got, app, first)
			}
		}

		var command api.Pod

		request := api.OneOffRequest{Args: []string{"sh"}}
		path := "/v1/namespaces/default/apps/web/one-off"
		err := tc.client.Call(tc.ctx, http.MethodPost, path, nil, request, &command)

		if got := command.Spec.Contents["secret/api"]; got != first {
			tc.t.Errorf("got version %s (%v) for a one-off command, want %s", got, err, first)
		}

		install("db", second)
		tc.waitForVersion("whole", "secret/api", second)
		tc.waitForVersion("web", "secret/api", second)
	})
}
