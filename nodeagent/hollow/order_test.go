package hollow_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// withInits adds one init container for each image.
func withInits(images ...string) func(*api.PodSpec) {
	return func(s *api.PodSpec) {
		for i, image := range images {
			s.Init = append(s.Init, api.Init{Name: fmt.Sprintf("i%d", i), Image: image, CPU: "100m", Memory: "64Mi"})
		}
	}
}

// events returns the events of a pod, as lines "reason: message".
func (c *cluster) events(name string) string {
	c.Helper()

	ring, err := client.Of(c.client, api.EventRings).Get(c.Context(), "default", "pod-"+name)
	if err != nil {
		c.Fatal(err)
	}

	var out []string
	for _, e := range ring.Spec.Entries {
		out = append(out, string(e.Reason)+": "+e.Message)
	}

	return strings.Join(out, "\n")
}

func TestInitContainersRunInOrderAndOnce(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			withInits("exit-0-after-5s", "exit-0-after-10s")(s)
			s.Sidecars = map[string]api.Container{"log": {Image: "vector:1"}}
		})
		c.after(3 * time.Second)

		if got := c.containers(); got != "i0.0=running" {
			t.Errorf("at first: %s, want only i0 running", got)
		}

		st := c.get("web-1").Status
		if st.Phase != api.PhaseStarting || st.Reason != "initializing" ||
			st.Message != "main waits for init container i0 to complete" ||
			st.Containers["i0"].State != api.ContainerRunning {
			t.Errorf("at first: %+v, want main waiting for i0", st)
		}

		c.after(5 * time.Second)

		if got := c.containers(); got != "i0.0=exited i1.0=running" {
			t.Errorf("then: %s, want only i1 running", got)
		}

		c.after(8 * time.Second)

		if got := c.containers(); got != "i0.0=exited i1.0=exited log.0=running main.0=running" {
			t.Errorf("at last: %s, want log and main running", got)
		}

		st = c.get("web-1").Status
		i1 := st.Containers["i1"]
		if !st.Ready || i1.State != api.ContainerExited || i1.Last == nil || i1.Last.Code != 0 || i1.Restarts != 0 {
			t.Errorf("at last: %+v, want ready, with i1 completed once", st)
		}

		// Completed init containers do not run again, even if main or the agent restarts and
		// the checkpoint is lost.
		c.rt.Crash(c.mainID("web-1"), 1)
		c.after(5 * time.Second)

		for range 2 {
			c.stop()

			c.loseCheckpoints()

			c.start()
			c.after(5 * time.Second)
		}

		if got := c.containers(); got != "i0.0=exited i1.0=exited log.0=running main.1=running" {
			t.Errorf("after restarts: %s, want only main restarted", got)
		}

		// After a reboot, all init containers run again.
		c.stop()
		c.node.Reboot()
		c.start()
		c.after(3 * time.Second)

		if got := c.containers(); !strings.Contains(got, "i0.1=running") || strings.Contains(got, "main.1=running") {
			t.Errorf("after a reboot: %s, want i0 running again", got)
		}

		c.after(20 * time.Second)

		if st := c.get("web-1").Status; !st.Ready {
			t.Errorf("after a reboot: %+v, want ready", st)
		}
	})
}

// An agent that is restarted between two init containers continues with the second.
func TestAgentRestartsAmongInits(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", withInits("exit-0-after-5s", "exit-0-after-5s"))
		c.after(3 * time.Second)
		c.stop()
		c.after(5 * time.Second) // the first ends while the agent is down
		c.start()
		c.after(time.Second)

		if got := c.containers(); got != "i0.0=exited i1.0=running" {
			t.Errorf("the node has %s, want only i1 running", got)
		}
	})
}

func TestInitThatFailsIsTheCause(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", withInits("exit-3"))
		c.after(time.Second / 2)

		st := c.get("web-1").Status
		if st.Reason != "restarting" || !strings.Contains(st.Message, "i0 exited with code 3") || st.Fatal != nil {
			t.Errorf("after one end: %+v, want i0 restarting", st)
		}

		c.after(4 * time.Second)

		st = c.get("web-1").Status
		f := st.Fatal
		if f == nil || f.Container != "i0" || f.Reason != "crash_loop" || *f.ExitCode != 3 ||
			!slices.Equal(f.Log, []string{"about to exit with 3"}) || st.Reason != "crash_loop" {
			t.Fatalf("after three: %+v, fatal %+v, want a crash loop of i0 with its log", st, f)
		}

		// The cause of the failure is gone, such as a missing database of a migration.
		c.rt.AddImage("exit-3", fake.Image{Script: []string{"exit=0"}})
		c.after(8 * time.Second)

		if st := c.get("web-1").Status; !st.Ready || st.Fatal != nil ||
			st.Containers["i0"].State != api.ContainerExited {
			t.Errorf("once it could: %+v, want ready", st)
		}
	})
}

func TestInitThatCannotStart(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", withInits("cannot-start"))
		c.after(time.Second / 2)

		if f := c.get("web-1").Status.Fatal; f == nil || f.Container != "i0" || f.Reason != "cannot_start" {
			t.Errorf("fatal is %+v, want that i0 cannot start", f)
		}
	})
}

func TestOnlyTheStartCheckOfASidecarHoldsMainBack(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			one := 1
			s.Sidecars = map[string]api.Container{
				"mesh": {
					Image: "ready-after-5s",
					Ports: map[string]api.Port{"mesh": "15001"},
					Health: &api.Health{
						TCP:         new(true),
						Interval:    "1s",
						Timeout:     "1s",
						GracePeriod: "10s",
						Threshold:   &one,
					},
				},
				"log": {Image: "vector:1"},
				"vault": {
					Image: "ready-after-2s",
					Ports: map[string]api.Port{"vault": "8200"},
					Health: &api.Health{
						Start: &api.Check{TCP: new(true), Interval: "1s", Timeout: "1s", Threshold: new(30)},
					},
				},
			}
		})
		c.after(time.Second)

		if got := c.containers(); got != "log.0=running mesh.0=running vault.0=running" {
			t.Errorf("before the start check passes: %s, want only the sidecars", got)
		}

		c.after(3 * time.Second)

		st := c.get("web-1").Status
		got := c.containers()
		if got != "log.0=running main.0=running mesh.0=running vault.0=running" || st.Ready ||
			st.Message != "mesh fails its health check: connect to 10.244.0.1:15001: connection refused" {
			t.Errorf("before the sidecar serves: %s, %+v, want main beside the failing mesh", got, st)
		}

		c.after(2500 * time.Millisecond)

		if st := c.get("web-1").Status; !st.Ready {
			t.Errorf("once it does: %+v, want ready", st)
		}

		// A sidecar with a health check counts for the pod's readiness, others do not. Both
		// are restarted.
		uid := c.get("web-1").Meta.UID
		c.rt.Crash(uid+".log.0", 1)
		c.after(100 * time.Millisecond)

		if st := c.get("web-1").Status; !st.Ready || st.Containers["log"].Ready {
			t.Errorf("without its log: %+v, want a ready pod", st)
		}

		c.rt.Crash(uid+".mesh.0", 1)
		c.after(100 * time.Millisecond)

		if st := c.get("web-1").Status; st.Ready {
			t.Errorf("without its mesh: %+v, want not ready", st)
		}

		c.after(10 * time.Second)

		if st := c.get("web-1").Status; !st.Ready || st.Containers["main"].Restarts != 0 ||
			st.Containers["mesh"].Restarts != 1 {
			t.Errorf("after it restarted: %+v, want ready, with only mesh restarted", st)
		}
	})
}

// A sidecar that keeps failing does not end its pod.
func TestFailingSidecarDoesNotEndPod(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			s.Sidecars = map[string]api.Container{"log": {Image: "exit-1-after-1s"}}
		})
		c.after(10 * time.Minute)

		st := c.get("web-1").Status
		if st.Phase != api.PhaseRunning || !st.Ready || st.Containers["main"].Restarts != 0 ||
			st.Containers["log"].Restarts < 10 || st.Fatal == nil || st.Fatal.Container != "log" {
			t.Errorf("status is %+v, want a ready pod whose cause names log", st)
		}
	})
}

func TestStopInReverseOrder(t *testing.T) {
	run(t, func(c *cluster) {
		c.rt.AddImage("slow:1", fake.Image{Script: []string{"listen", "on-term=0,1s", "forever"}})
		c.create("web-1", func(s *api.PodSpec) {
			s.Image = "slow:1"
			s.Sidecars = map[string]api.Container{"a": {Image: "slow:1"}, "b": {Image: "slow:1"}}
		})
		c.after(time.Second)

		c.deletePod("web-1")

		c.after(400 * time.Millisecond) // it is drained

		for _, want := range []string{
			"a.0=running b.0=running main.0=running",
			"a.0=running b.0=running main.0=exited",
			"a.0=running b.0=exited main.0=exited",
			"",
		} {
			if got := c.containers(); got != want {
				t.Errorf("the node has %q, want %q", got, want)
			}

			c.after(time.Second)
		}
	})
}

// once configures the pod of a job, with a sidecar that runs forever.
func once(image string) func(*api.PodSpec) {
	return func(s *api.PodSpec) {
		s.App = ""
		s.Job = "report"
		s.Once = true
		s.Image = image
		s.Sidecars = map[string]api.Container{"log": {Image: "vector:1"}}
	}
}

func TestJobPodEndsWithMain(t *testing.T) {
	run(t, func(c *cluster) {
		s := c.follow("job-1")
		c.create("job-1", once("exit-0-after-5s"))
		c.after(3 * time.Second)

		if st := c.get("job-1").Status; st.Phase != api.PhaseRunning {
			t.Errorf("while it works: %+v, want running", st)
		}

		c.after(3 * time.Second)

		st := c.get("job-1").Status
		if st.Phase != api.PhaseSucceeded || st.Fatal != nil || st.Containers["main"].Last.Code != 0 ||
			c.containers() != "" {
			t.Errorf("afterwards: %+v, %s, want succeeded, without containers", st, c.containers())
		}

		if got := s.String(); strings.Contains(got, "restarts") || !strings.HasSuffix(got, "stopping\nsucceeded") {
			t.Errorf("history is\n%s\nwant no restarts, and stopping and succeeded at its end", got)
		}
	})
}

func TestJobPodFails(t *testing.T) {
	for image, want := range map[string]api.Cause{
		"exit-3-after-5s": {
			Reason:   "exited",
			Message:  "main exited with code 3 after 5s",
			ExitCode: new(3),
			Log:      []string{"about to exit with 3"},
		},
		"oom-after-5s": {
			Reason:   "out_of_memory",
			Message:  "main was killed after 5s for exceeding its memory limit of 64Mi",
			ExitCode: new(137),
			OOM:      true,
		},
		"cannot-start": {
			Reason: "cannot_start",
			Message: `main cannot start: «exec: "/none": stat /none: no such file or directory». To fix it: ` +
				"check its command and image",
		},
		"missing": {
			Reason:  "image_unavailable",
			Message: "image missing is not on the node and cannot be pulled: not found. To fix it: check its name, or load it with: clusterd image load",
		},
	} {
		t.Run(image, func(t *testing.T) {
			run(t, func(c *cluster) {
				c.create("job-1", once(image))
				c.after(12 * time.Second)

				st := c.get("job-1").Status
				if st.Phase != api.PhaseFailed || c.containers() != "" {
					t.Errorf("phase = %s with containers %q, want failed without any", st.Phase, c.containers())
				}

				want.Pod = "job-1"
				want.Node = "w1"
				want.Container = "main"

				if diff := cmp.Diff(&want, st.Fatal); diff != "" {
					t.Errorf("cause (-want +got):\n%s", diff)
				}
			})
		})
	}
}

func TestMissingImageNamesItsNextTry(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) { s.Image = "missing" })
		c.after(30 * time.Minute)

		message := api.Deref(c.get("web-1").Status.Fatal).Message
		_, rest, _ := strings.Cut(message, "(next try at ")
		next, _, _ := strings.Cut(rest, " UTC)")

		c.node.Runtime.SetRegistry(func(string) (fake.Image, bool) { return fake.Serve(), true })
		c.after(6 * time.Minute)

		if got := c.get("web-1").Status.StartedAt.UTC().Format(time.TimeOnly); got != next {
			t.Errorf("the pod started at %s, want the time in %q", got, message)
		}
	})
}

// The pull of a large image outlasts the grace period, and a single lost connection can end it.
func TestSlowPullIsRetried(t *testing.T) {
	for failures, want := range map[int]api.Phase{1: api.PhaseRunning, 2: api.PhaseFailed} {
		t.Run(string(want), func(t *testing.T) {
			run(t, func(c *cluster) {
				pulls := 0

				c.node.Runtime.SetDelays(time.Minute, 0)
				c.node.Runtime.SetRegistry(func(ref string) (fake.Image, bool) {
					if !strings.Contains(ref, "large") {
						return fake.Named(ref)
					}

					pulls++

					return fake.Serve(), pulls > failures
				})

				c.create("job-1", once("large"))
				c.after(130 * time.Second)

				if st := c.get("job-1").Status; st.Phase != want {
					t.Errorf("after %d failed pulls: got %s (%+v), want %s", failures, st.Phase, st.Fatal, want)
				}
			})
		})
	}
}

// A pod that runs once never runs twice, even if the agent restarts, the checkpoint is
// lost, or the node reboots.
func TestJobPodNeverRunsTwice(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("job-1", once("exit-0-after-1m"))
		c.create("job-2", once("exit-0-after-20s"))
		c.after(10 * time.Second)
		c.stop()

		c.loseCheckpoints()

		c.after(15 * time.Second)
		c.start()
		c.after(time.Second)

		if st := c.get("job-2").Status; st.Phase != api.PhaseSucceeded {
			t.Errorf("it ended while the agent was down: %+v, want succeeded", st)
		}

		c.stop()
		c.node.Reboot()
		c.start()
		c.after(5 * time.Second)

		st := c.get("job-1").Status
		if f := st.Fatal; st.Phase != api.PhaseFailed || f == nil || f.Reason != "exit_unknown" {
			t.Errorf("after a reboot: %+v, %+v, want failed with exit_unknown", st, f)
		}

		if got := c.containers(); got != "" {
			t.Errorf("the node has %s, want no containers", got)
		}
	})
}

// A job's pod that is stopped before it has completed counts as failed.
func TestStoppedJobPodHasFailed(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("job-1", once("nginx:1"))
		c.after(time.Second)

		c.deletePod("job-1")

		c.after(5 * time.Second)

		if st := c.get("job-1").Status; st.Phase != api.PhaseFailed || st.Fatal != nil {
			t.Errorf("status is %+v, want failed without a cause", st)
		}
	})
}

func TestPodFailsAfterItsAttempts(t *testing.T) {
	run(t, func(c *cluster) {
		four := 4
		c.create("web-1", func(s *api.PodSpec) {
			s.Image = "exit-3"
			s.Restart = &api.Restart{Backoff: "10s", MaxBackoff: "15s", ResetAfter: "10m", Attempts: &four}
			s.Sidecars = map[string]api.Container{"log": {Image: "vector:1"}}
		})
		c.after(36 * time.Second) // 10 + 15 + 15 less up to a quarter

		if st := c.get("web-1").Status; st.Phase.HasEnded() && st.Containers["main"].Restarts < 3 {
			t.Errorf("before: %+v, want no end before three restarts", st)
		}

		c.after(10 * time.Second)

		st := c.get("web-1").Status
		f := st.Fatal
		if st.Phase != api.PhaseFailed || f == nil || f.Reason != "crash_loop" || *f.ExitCode != 3 ||
			!strings.Contains(f.Message, "4 times in a row") || c.containers() != "" {
			t.Errorf("afterwards: %+v, %+v, %s, want failed after four exits", st, f, c.containers())
		}

		got := c.events("web-1")
		if !strings.Contains(got, "failed: the pod failed: main exited with code 3 after 0s, 4 times in a row") {
			t.Errorf("events are\n%s\nwant one about the pod failing after 4 exits", got)
		}
	})
}

// pre_stop runs in the main container after connections are drained and before the
// signal.
func TestPreStop(t *testing.T) {
	for name, tc := range map[string]struct {
		command []string
		ends    time.Duration // after the request to stop
		event   string
	}{
		"it ends": {[]string{"sleep", "3"}, 3 * time.Second, ""},
		"it fails": {
			[]string{"false"},
			0,
			"failed: pre_stop: «false»: exited with code 1; stopping main anyway",
		},
		"it is absent": {
			[]string{"nope"},
			0,
			`failed: pre_stop: «nope»: «exec: "nope": executable file not found in $PATH»; ` +
				"stopping main anyway",
		},
		"it hangs": {
			[]string{"sleep", "1000"},
			9 * time.Second,
			"failed: pre_stop: «sleep 1000»: did not end within 9s; stopping main anyway",
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(c *cluster) {
				c.create("web-1", func(s *api.PodSpec) {
					healthy(s)
					s.Stop.PreStop = tc.command
				})
				c.after(time.Second)

				c.deletePod("web-1")

				c.after(tc.ends)

				if got := c.containers(); got != "main.0=running" {
					t.Errorf("too early: %s, want main still running", got)
				}

				c.after(time.Second)

				if st := c.get("web-1").Status; st.Phase != api.PhaseSucceeded || st.Containers["main"].Last.Code != 0 {
					t.Errorf("too late: %+v, want succeeded with code 0", st)
				}

				got := c.events("web-1")
				isUnexpected := tc.event == "" && strings.Contains(got, "pre_stop: ")

				if isUnexpected || !strings.Contains(got, tc.event) {
					t.Errorf("events are\n%s\nwant the failure %q", got, tc.event)
				}
			})
		})
	}
}

func TestPreStopRunsAtEachRestartForFailedChecks(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			withHealth(api.Health{Live: &api.Check{HTTP: "/"}})(s)
			s.Stop.PreStop = []string{"sleep", "8"}
		})

		for restarts := range 2 {
			c.after(20 * time.Second)
			c.rt.SetListening(c.mainID("web-1"), false)
			c.after(10 * time.Second)

			main := c.get("web-1").Status.Containers["main"]
			if main.State != api.ContainerRunning || main.Ready || main.Restarts != restarts {
				t.Fatalf("during pre_stop: %+v, want running and not ready, after %d restarts", main, restarts)
			}
		}
	})
}

func TestDeclaredHostnameReplacesThatOfTheOrdinal(t *testing.T) {
	run(t, func(c *cluster) {
		c.writeFiles()
		c.stop()
		c.node.Files.Hosts = func(name, _ string) string { return name }
		c.start()

		for i, want := range []struct{ declared, hostname, fullName string }{
			{"", "db-0", "db-0.db.default.app.cluster.local"},
			{"broker", "broker", "broker"},
		} {
			name := api.OrdinalName("db", i)
			c.create(name, func(s *api.PodSpec) {
				s.App = "db"
				s.Ordinal = &i
				s.Hostname = want.declared
			})
			c.after(time.Second)

			spec, _ := c.rt.Container(c.mainID(name))
			hosts, err := os.ReadFile(spec.Mounts[0].Source)

			if spec.Sandbox.Hostname != want.hostname || string(hosts) != want.fullName {
				t.Errorf(
					"got host name %s and %s (%v) in /etc/hosts, want %+v",
					spec.Sandbox.Hostname,
					hosts,
					err,
					want,
				)
			}
		}
	})
}

func TestHostnameOfAnOrdinal(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("db-0-3", func(s *api.PodSpec) {
			s.App = "db"
			s.Ordinal = new(0)
			s.Epoch = 3
		})
		c.after(time.Second)

		spec, _ := c.rt.Container(c.mainID("db-0-3"))
		if spec.Sandbox.Hostname != "db-0" {
			t.Errorf("it is called %s, want db-0", spec.Sandbox.Hostname)
		}
	})
}
