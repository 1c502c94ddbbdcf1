package controller

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	followsToken = `{"image":"good:1","secrets":{"T":"api/token"}}`
	// namesToken is a job with an image and a version.
	namesToken = `{"image":%q,"secrets":{"T":"api/token@%s"},"retries":0}`
)

// writePassword writes the key token of the secret api, and returns the version.
func (tc *testCluster) writePassword(value string) string {
	return tc.writeSecret(map[string]string{"token": value})
}

// installPassword writes a password, and waits until job/setup has run with it.
func (tc *testCluster) installPassword(value string) (version string) {
	version = tc.writePassword(value)
	tc.runJob("setup", fmt.Sprintf(namesToken, "good:1", version), time.Minute)

	return version
}

func (tc *testCluster) requestDeletion(kind api.Info, name string) {
	tc.t.Helper()

	if err := tc.client.Call(tc.ctx, http.MethodDelete, client.Path(kind, tc.ns, name), nil, nil, nil); err != nil {
		tc.t.Fatal(err)
	}
}

// requirePodVersion ends the test unless the newest pod of an app or job, such as app/web, has a version of secret api.
func (tc *testCluster) requirePodVersion(owner, want string) {
	tc.t.Helper()

	pods := slices.DeleteFunc(tc.listPods(), func(pod *api.Pod) bool {
		return owner != "app/"+pod.Spec.App && owner != "job/"+pod.Spec.Job
	})
	if len(pods) == 0 {
		tc.t.Fatalf("%s has no pod", owner)
	}

	newest := slices.MaxFunc(pods, func(a, b *api.Pod) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) })
	if got := newest.Spec.Contents["secret/api"]; got != want {
		tc.t.Fatalf("got version %s for pod %s, want %s", got, newest.Meta.Name, want)
	}
}

// TestNoConsumerGetsAHeldPassword starts each kind of consumer after job/setup has failed to set a new password, and
// when nothing but the hold keeps the previous version.
func TestNoConsumerGetsAHeldPassword(t *testing.T) {
	for name, test := range map[string]struct {
		kind    api.Info
		consume func(tc *testCluster)
	}{
		"new app": {api.Apps.Info(), func(tc *testCluster) { tc.applyApp("web", followsToken) }},
		"app that begins to use it": {api.Apps.Info(), func(tc *testCluster) {
			tc.rollOut("web", `{"image":"good:1"}`, time.Minute)
			tc.applyApp("web", followsToken)
		}},
		"job": {api.Jobs.Info(), func(tc *testCluster) { tc.applyJob("web", followsToken) }},
		"scheduled run": {api.Jobs.Info(), func(tc *testCluster) {
			tc.applyJob("web", `{"image":"good:1","secrets":{"T":"api/token"},"schedule":"* * * * *"}`)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 1, nil, func(tc *testCluster) {
				owner := strings.ToLower(test.kind.Name) + "/web"
				path := client.Path(test.kind, tc.ns, "web")

				requireVersion := func(want string, isHeld bool) {
					tc.t.Helper()
					time.Sleep(90 * time.Second)
					tc.requirePodVersion(owner, want)

					var why api.Explanation

					err := tc.client.Call(tc.ctx, http.MethodGet, path+"/why", nil, nil, &why)
					namesSetup := slices.ContainsFunc(why.Causes, func(c api.Finding) bool {
						return c.Reason == api.ReasonSecretHeld && strings.Contains(c.Message, "job/setup")
					})
					if err != nil || namesSetup != isHeld {
						tc.t.Errorf("got the causes %+v (%v), want job/setup among them: %t", why.Causes, err, isHeld)
					}

					var command api.Pod

					request := api.OneOffRequest{Args: []string{"sh"}}
					err = tc.client.Call(tc.ctx, http.MethodPost, path+"/one-off", nil, request, &command)

					if got := command.Spec.Contents["secret/api"]; got != want {
						tc.t.Errorf("got version %s (%v) for a one-off command, want %s", got, err, want)
					}
				}

				first := tc.installPassword("first")
				second := tc.writePassword("second")
				tc.runJob("setup", fmt.Sprintf(namesToken, "bad:1", second), time.Minute)
				time.Sleep(5 * time.Minute) // unused versions are removed by then

				test.consume(tc)
				requireVersion(first, true)

				tc.installPassword("second")

				if name == "job" {
					time.Sleep(time.Second)
					tc.requestRun("web")
				}

				requireVersion(second, false)
			})
		})
	}
}

func TestRetryGetsTheReleasedPassword(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		first := tc.installPassword("first")
		tc.applyJob("report", `{"image":"bad:1","secrets":{"T":"api/token"},"retries":20}`)

		second := tc.writePassword("second")
		time.Sleep(time.Minute)
		tc.requirePodVersion("job/report", first)

		tc.installPassword("second")
		time.Sleep(2 * time.Minute)
		tc.requirePodVersion("job/report", second)
	})
}

func TestWriteDuringARotationDoesNotHoldTheInstalledPassword(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.installPassword("first")
		tc.rollOut("web", followsToken, time.Minute)

		second := tc.writePassword("second")
		tc.applyJob("setup", fmt.Sprintf(namesToken, "slow:1", second))
		time.Sleep(10 * time.Second)

		tc.writePassword("third")
		tc.waitForVersion("web", "secret/api", second)
	})
}

// crowdNamespace adds pods, so that coalesced sources wait longer than waitFor takes to notice a change.
func (tc *testCluster) crowdNamespace() {
	tc.applyApp("crowd", `{"image":"good:1","replicas":300,"placement":{"require":{"zone":"none"}}}`)
	tc.waitFor("the pods exist", time.Minute, func() bool { return len(tc.listPodsOf("crowd")) == 300 })
}

func TestWriteRightAfterARotationDoesNotHoldTheInstalledPassword(t *testing.T) {
	for name, install := range map[string]func(tc *testCluster, version string){
		"job": func(tc *testCluster, version string) {
			tc.applyJob("db", fmt.Sprintf(namesToken, "good:1", version))
			tc.waitForStored("the run has succeeded", time.Minute, func() bool {
				job := tc.getJob("db")

				return job.Status.ObservedGeneration == job.Meta.Generation &&
					job.Status.LastRun().Phase == api.RunSucceeded
			})
		},
		"stateful app": func(tc *testCluster, version string) {
			tc.applyApp("db", fmt.Sprintf(`{"image":"good:1","secrets":{"T":"api/token@%s"},"stateful":{}}`, version))
			tc.waitForStored("the rollout is complete", time.Minute, func() bool {
				return api.Deref(tc.getApp("db").Status.LastHealthy()).Contents["secret/api"] == version
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 1, nil, func(tc *testCluster) {
				install(tc, tc.writePassword("first"))
				tc.rollOut("web", followsToken, time.Minute)
				tc.crowdNamespace()

				second := tc.writePassword("second")
				install(tc, second)
				time.Sleep(10 * time.Millisecond)

				tc.writePassword("third")
				tc.waitForVersion("web", "secret/api", second)
			})
		})
	}
}

func TestReplacedSecretIsHeld(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.installPassword("first")
		tc.rollOut("web", followsToken, time.Minute)
		tc.requestDeletion(api.Secrets.Info(), "api")
		time.Sleep(time.Second)

		second := tc.writePassword("second")
		time.Sleep(3 * time.Minute)

		if got := tc.getApp("web").Status.Rollout.Number; got != 1 {
			tc.t.Errorf("got rollout %d before job/setup has run, want 1", got)
		}

		tc.installPassword("second")
		tc.waitForVersion("web", "secret/api", second)
	})
}

func TestHoldEndsWithItsInstaller(t *testing.T) {
	for name, kind := range map[string]api.Info{"job": api.Jobs.Info(), "stateful app": api.Apps.Info()} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 1, nil, func(tc *testCluster) {
				first := tc.writeToken("first")
				if name == "job" {
					tc.applyJob("db", fmt.Sprintf(`{"image":"good:1","secrets":{"T":%q}}`, first))
				} else {
					tc.applyApp("db", fmt.Sprintf(`{"image":"good:1","secrets":{"T":%q},"stateful":{}}`, first))
				}

				tc.rollOut("web", followsToken, time.Minute)

				second := tc.writePassword("second")
				time.Sleep(3 * time.Minute)

				tc.requestDeletion(kind, "db")
				tc.waitForVersion("web", "secret/api", second)
			})
		})
	}
}

// TestEachKeyIsHeldSeparately rotates two passwords and another key in one write, which also adds a key.
func TestEachKeyIsHeldSeparately(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const job = `{"image":"good:1","secrets":{"T":%q}}`

		requireValues := func(owner string, want ...string) {
			tc.t.Helper()
			time.Sleep(3 * time.Minute)

			kind, name, _ := strings.Cut(owner, "/")

			pods := slices.DeleteFunc(tc.listPods(), func(pod *api.Pod) bool {
				return (kind == "app" && pod.Spec.App != name) || (kind == "job" && pod.Spec.Job != name)
			})
			newest := slices.MaxFunc(pods, workload.CompareAge)
			content := api.ContentName("secret/api", newest.Spec.Contents["secret/api"])

			stored, err := client.Of(tc.client, api.Contents).Get(tc.ctx, tc.ns, content)
			if err != nil {
				tc.t.Fatal(err)
			}

			version := stored.Spec.Candidate()

			for _, ref := range want {
				if _, key, wanted := api.ContentKey(ref); version.VersionOfKey(key) != wanted {
					tc.t.Errorf("%s: got version %s of key %s, want %s", owner, version.VersionOfKey(key), key, wanted)
				}
			}
		}

		old := tc.writeKeys(map[string]string{"db": "1", "queue": "1", "leaked": "1"})
		tc.runJob("db", fmt.Sprintf(job, old["db"]), time.Minute)
		tc.runJob("queue", fmt.Sprintf(job, old["queue"]), time.Minute)
		tc.rollOut("web", `{"image":"good:1","secrets":{"D":"api/db","Q":"api/queue","L":"api/leaked"}}`, time.Minute)

		next := tc.writeKeys(map[string]string{"db": "2", "queue": "2", "leaked": "2", "new": "2"})
		requireValues("app/web", old["db"], old["queue"], next["leaked"])

		tc.applyApp("late", `{"image":"good:1","secrets":{"D":"api/db","N":"api/new"}}`)
		requireValues("app/late", old["db"], next["new"])

		both := fmt.Sprintf(`{"image":"good:1","secrets":{"T":%q,"D":"api/db"}}`, next["queue"])
		tc.runJob("queue", both, time.Minute)
		requireValues("job/queue", old["db"], next["queue"])
		requireValues("app/web", old["db"], next["queue"], next["leaked"])

		tc.runJob("db", fmt.Sprintf(job, next["db"]), time.Minute)
		requireValues("app/web", next["db"], next["queue"], next["leaked"])
	})
}
