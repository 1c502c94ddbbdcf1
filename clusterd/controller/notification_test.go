package controller

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// hookPath is the secret part of the URLs.
const hookPath = "/hooks/s3cr3t"

// receivers are the webhooks of a test, by host. One without a handler accepts everything.
type receivers struct {
	mu       sync.Mutex
	handlers map[string]func(*http.Request) (*http.Response, error)
	calls    map[string][]time.Time
	notices  map[string][][]string // of each accepted post, such as "firing app/default/web app_unavailable"
	bodies   string
}

func respond(code int, header http.Header) (*http.Response, error) {
	return &http.Response{StatusCode: code, Header: header, Body: io.NopCloser(strings.NewReader(hookPath))}, nil
}

func (r *receivers) handle(host string, handler func(*http.Request) (*http.Response, error)) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.handlers == nil {
		r.handlers = map[string]func(*http.Request) (*http.Response, error){}
	}

	r.handlers[host] = handler
}

func (r *receivers) RoundTrip(req *http.Request) (*http.Response, error) {
	host := req.URL.Host

	r.mu.Lock()
	if r.calls == nil {
		r.calls = map[string][]time.Time{}
		r.notices = map[string][][]string{}
	}

	r.calls[host] = append(r.calls[host], time.Now())
	handler := r.handlers[host]
	r.mu.Unlock()

	if handler != nil {
		return handler(req)
	}

	return r.accept(req)
}

func (r *receivers) accept(req *http.Request) (*http.Response, error) {
	if req.Method == http.MethodGet {
		return respond(http.StatusOK, nil)
	}

	body, err := io.ReadAll(req.Body)
	if err != nil {
		return nil, err
	}

	var post struct {
		Test     bool
		Omitted  int
		Problems []struct {
			State string
			api.Finding
		}
	}

	if err := json.Unmarshal(body, &post); err != nil {
		return nil, err
	}

	var notices []string
	if post.Test {
		notices = append(notices, "test")
	}

	if post.Omitted > 0 {
		notices = append(notices, fmt.Sprint("summary of ", post.Omitted))
	}

	for _, p := range post.Problems {
		notices = append(notices, fmt.Sprint(p.State, " ", p.Object, " ", p.Reason))
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.notices[req.URL.Host] = append(r.notices[req.URL.Host], notices)
	r.bodies += string(body)

	return respond(http.StatusOK, nil)
}

func (r *receivers) listCalls(host string) []time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()

	return slices.Clone(r.calls[host])
}

// wantPosts checks what a host has accepted since the last check. Commas separate the notices of one post.
func (tc *testCluster) wantPosts(host string, want ...string) {
	tc.t.Helper()

	r := &tc.webhooks
	r.mu.Lock()
	defer r.mu.Unlock()

	var got []string
	for _, notices := range r.notices[host] {
		got = append(got, strings.Join(notices, ", "))
	}

	delete(r.notices, host)

	if !slices.Equal(got, want) {
		tc.t.Errorf("%s got the posts %q, want %q", host, got, want)
	}

	if strings.Contains(r.bodies, "no such") || strings.Contains(r.bodies, "exited") {
		tc.t.Errorf("the posts quote a workload: %s", r.bodies)
	}
}

// putHook stores the URL of a host in a secret.
func (tc *testCluster) putHook(secret, host string) {
	tc.t.Helper()

	s := &api.Secret{Meta: api.Meta{Namespace: tc.ns, Name: secret}}
	s.Spec.Data = map[string]string{"url": "https://" + host + hookPath + "\n"}

	if _, err := client.Of(tc.client, api.Secrets).Put(tc.ctx, s); err != nil {
		tc.t.Fatal(err)
	}
}

// addNotification creates a notification for the hosts name and name-ping, and waits for its first calls.
func (tc *testCluster) addNotification(name string) {
	tc.t.Helper()
	tc.putHook(name, name)
	tc.putHook(name+"-ping", name+"-ping")

	n := &api.Notification{Meta: api.Meta{Name: name}}
	n.Spec.URL.Secret = api.SecretRef{Namespace: tc.ns, Name: name}
	n.Spec.Heartbeat = &api.SecretURL{Secret: api.SecretRef{Namespace: tc.ns, Name: name + "-ping"}}

	if _, err := client.Of(tc.client, api.Notifications).Create(tc.ctx, n); err != nil {
		tc.t.Fatal(err)
	}

	time.Sleep(time.Second)
}

func (tc *testCluster) getNotification(name string) *api.Notification {
	tc.t.Helper()

	n, err := client.Of(tc.client, api.Notifications).Get(tc.ctx, "", name)
	if err != nil {
		tc.t.Fatal(err)
	}

	return n
}

// runNotified runs f in a cluster whose notification ops has sent its test message.
func runNotified(t *testing.T, nodes int, s *faults, f func(tc *testCluster)) {
	runFaultyCluster(t, nodes, s, nil, func(tc *testCluster) {
		tc.addNotification("ops")
		tc.wantPosts("ops", "test")
		f(tc)
	})
}

// reportPods changes the status of the live pods as their agents do.
func (tc *testCluster) reportPods(change func(*api.PodStatus)) {
	for _, p := range tc.listPods() {
		tc.machine[p.Spec.Node].report(tc.ctx, p, change)
	}
}

const (
	webIsDown     = "firing app/default/web app_unavailable"
	webIsResolved = "resolved app/default/web app_unavailable"
)

func TestCrashLoopGivesOneMessageAndOneRecovery(t *testing.T) {
	for name, loop := range map[string]struct{ down, up time.Duration }{
		"ready for seconds":  {40 * time.Second, 5 * time.Second},
		"ready most of time": {time.Second, 50 * time.Second},
		"slow":               {2 * time.Second, 8 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			runNotified(t, 1, &faults{}, func(tc *testCluster) {
				tc.rollOut("web", `{"image":"good:1"}`, time.Minute)

				for end := time.Now().Add(25 * time.Minute); time.Now().Before(end); {
					tc.reportPods(func(st *api.PodStatus) {
						st.Ready = false
						st.Fatal = &api.Cause{Reason: api.ReasonCrashLoop, Message: "main exited"}
					})
					time.Sleep(loop.down)
					tc.reportPods(func(st *api.PodStatus) { st.Ready = true })
					time.Sleep(min(loop.up, time.Minute))

					if loop.up > time.Minute { // as an agent does
						tc.reportPods(func(st *api.PodStatus) { st.Fatal = nil })
						time.Sleep(loop.up - time.Minute)
					}
				}

				tc.wantPosts("ops", webIsDown)

				tc.reportPods(func(st *api.PodStatus) { st.Fatal = nil })
				time.Sleep(15 * time.Minute)
				tc.wantPosts("ops", webIsResolved)
			})
		})
	}
}

func TestReplacedPodsGiveOneMessageAndOneRecovery(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1"}`, time.Minute)

		for range 20 {
			tc.reportPods(func(st *api.PodStatus) {
				st.Phase = api.PhaseFailed
				st.Ready = false
				st.EndedAt = api.Now()
			})
			time.Sleep(45 * time.Second)
		}

		tc.wantPosts("ops", webIsDown)

		time.Sleep(30 * time.Minute)
		tc.wantPosts("ops", webIsResolved)
	})
}

func TestNormalRolloutGivesNoMessage(t *testing.T) {
	runNotified(t, 2, &faults{}, func(tc *testCluster) {
		for _, version := range []string{"1", "2"} {
			spec := `{"image":"good:` + version + `","replicas":4,"update":{"healthy_for":"3m"}}`
			tc.requirePhase(tc.rollOut("web", spec, 30*time.Minute), api.RolloutComplete)
		}

		tc.rollOut("web", `{"image":"good:2","replicas":0}`, time.Minute)
		time.Sleep(5 * time.Minute)
		tc.wantPosts("ops")
	})
}

func TestRollbackGivesOneMessage(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1"}`, time.Minute)
		tc.requirePhase(tc.rollOut("web", `{"image":"bad:2"}`, time.Minute), api.RolloutRolledBack)

		time.Sleep(65 * time.Minute)
		tc.wantPosts("ops", "firing app/default/web rolled_back")

		if alerts := tc.getNotification("ops").Status.Alerts; len(alerts) > 0 {
			t.Errorf("alerts an hour after the rollback = %+v, want none", alerts)
		}
	})
}

func TestDeadNodeGivesOneMessage(t *testing.T) {
	runNotified(t, 3, &faults{}, func(tc *testCluster) {
		for _, name := range []string{"a", "b"} {
			tc.rollOut(name, `{"image":"good:1","placement":{"require":{"zone":"z1"}}}`, time.Minute)
		}

		tc.rollOut("db", `{"image":"good:1","stateful":{},"placement":{"require":{"zone":"z1"}}}`, time.Minute)
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, time.Minute)

		tc.cutPower("w1")
		time.Sleep(15 * time.Minute)
		tc.wantPosts("ops", "firing node/w1 node_down")

		tc.machine["w1"].turnOn()
		tc.signals.set("w1", health.GossipAlive, agentConnected)
		time.Sleep(90 * time.Second)
		tc.wantPosts("ops", "resolved node/w1 node_down")
	})
}

func TestDeletedAppHasNotRecovered(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.applyApp("web", `{"image":"bad:1"}`)
		time.Sleep(3 * time.Minute)

		if err := client.Of(tc.client, api.Apps).Delete(tc.ctx, tc.ns, "web", ""); err != nil {
			t.Fatal(err)
		}

		time.Sleep(15 * time.Minute)
		tc.wantPosts("ops", webIsDown, "deleted app/default/web app_unavailable")
	})
}

func TestChangeOfLeaderLosesNoMessage(t *testing.T) {
	t.Run("each minute", func(t *testing.T) {
		s := &faults{}
		runNotified(t, 1, s, func(tc *testCluster) {
			tc.applyApp("web", `{"image":"bad:1"}`)

			for range 8 {
				time.Sleep(time.Minute + time.Second)
				s.deaths.Notify()
			}

			tc.wantPosts("ops", webIsDown)
		})
	})

	for name, want := range map[string][]string{"before": {webIsDown}, "after": {webIsDown, webIsDown}} {
		t.Run(name+" the delivery", func(t *testing.T) {
			s := &faults{}
			runNotified(t, 1, s, func(tc *testCluster) {
				tc.webhooks.handle("ops", func(req *http.Request) (*http.Response, error) {
					tc.webhooks.handle("ops", nil)

					if name == "after" {
						_, _ = tc.webhooks.accept(req) // wantPosts checks it
					}

					s.deaths.Notify()
					<-req.Context().Done()

					return nil, req.Context().Err()
				})

				tc.applyApp("web", `{"image":"bad:1"}`)
				time.Sleep(10 * time.Minute)
				tc.wantPosts("ops", want...)
			})
		})
	}
}

func TestHangingReceiverDelaysNothing(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		hang := func(req *http.Request) (*http.Response, error) {
			<-req.Context().Done()
			return nil, fmt.Errorf("post %s: %w", req.URL, req.Context().Err())
		}

		tc.webhooks.handle("slow", hang)
		tc.webhooks.handle("slow-ping", hang)
		tc.addNotification("slow")

		// All of this happens during the first call.
		tc.addNotification("other")
		tc.wantPosts("other", "test")
		tc.rollOut("web", `{"image":"good:1","update":{"healthy_for":"0s"}}`, 5*time.Second)

		time.Sleep(3 * time.Minute)
		tc.wantPosts("ops", "firing notification/slow notification_failing")

		ring := api.EventsOf(api.Notifications.Ref("", "slow"))

		events, err := client.Of(tc.client, api.EventRings).Get(tc.ctx, ring.Namespace, ring.Name)
		if err != nil {
			t.Fatal(err)
		}

		for what, stored := range map[string]any{"status": tc.getNotification("slow"), "events": events} {
			text, _ := json.Marshal(stored) // a failure leaves it empty
			if !strings.Contains(string(text), "did not answer") || strings.Contains(string(text), hookPath) {
				t.Errorf("%s = %s, want the timeout without the URL", what, text)
			}
		}
	})
}

func TestMessagesWaitForTheReceiver(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.webhooks.handle("ops", func(*http.Request) (*http.Response, error) {
			return respond(http.StatusTooManyRequests, http.Header{"Retry-After": {"600"}})
		})

		tc.applyApp("web", `{"image":"absent:1"}`)
		time.Sleep(3 * time.Minute)
		tc.rollOut("web", `{"image":"good:2"}`, time.Minute)
		tc.webhooks.handle("ops", nil)

		time.Sleep(8 * time.Minute)
		tc.wantPosts("ops")

		time.Sleep(3 * time.Minute)
		tc.wantPosts("ops", webIsDown, webIsResolved)

		if failure := tc.getNotification("ops").Status.Failure(); failure != nil {
			t.Errorf("failure after the delivery = %+v, want none", failure)
		}
	})
}

// refuseText makes the receiver ops answer each post that has a text with a status.
func (tc *testCluster) refuseText(text string, status int) {
	tc.webhooks.handle("ops", func(req *http.Request) (*http.Response, error) {
		body, _ := io.ReadAll(req.Body) // it is in memory
		if strings.Contains(string(body), text) {
			return respond(status, nil)
		}

		req.Body = io.NopCloser(strings.NewReader(string(body)))

		return tc.webhooks.accept(req)
	})
}

func TestRefusedMessageBlocksNoLaterOne(t *testing.T) {
	for status, wait := range map[int]time.Duration{
		http.StatusBadRequest:            3 * time.Minute,
		http.StatusRequestEntityTooLarge: 3 * time.Minute,
		http.StatusForbidden:             15 * time.Minute,
		http.StatusInternalServerError:   15 * time.Minute,
	} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			runNotified(t, 1, &faults{}, func(tc *testCluster) {
				tc.refuseText("disliked", status)
				tc.applyApp("disliked", `{"image":"bad:1"}`)
				time.Sleep(wait)
				tc.wantPosts("ops", "summary of 1")

				got := api.Deref(tc.getNotification("ops").Status.Failure())
				if got.Reason != api.ReasonMessageRefused || !strings.Contains(got.Message, fmt.Sprint(status)) {
					t.Errorf("failure after the summary = %+v, want the refusal", got)
				}

				tc.applyApp("web", `{"image":"bad:1"}`)
				time.Sleep(3 * time.Minute)
				tc.wantPosts("ops", webIsDown)

				if failure := tc.getNotification("ops").Status.Failure(); failure != nil {
					t.Errorf("failure after a whole message = %+v, want none", failure)
				}
			})
		})
	}
}

func TestRefusalEndsWithoutALaterMessage(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.refuseText("app/default/web", http.StatusBadRequest)
		tc.applyApp("web", `{"image":"bad:1"}`)
		time.Sleep(65 * time.Minute)
		tc.wantPosts("ops", "summary of 1")

		if failure := tc.getNotification("ops").Status.Failure(); failure != nil {
			t.Errorf("failure an hour after the summary = %+v, want none", failure)
		}
	})
}

func TestReceiverThatRefusesEverythingLosesNoMessage(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.refuseText("", http.StatusBadRequest)
		tc.applyApp("web", `{"image":"bad:1"}`)
		time.Sleep(15 * time.Minute)

		tc.webhooks.handle("ops", nil)
		time.Sleep(10 * time.Minute)
		tc.wantPosts("ops", webIsDown)
	})
}

func TestNewURLGetsATestAndTheOpenProblems(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		tc.applyApp("web", `{"image":"bad:1"}`)
		time.Sleep(3 * time.Minute)

		tc.putHook("ops", "new")
		time.Sleep(3 * time.Minute)

		tc.wantPosts("ops", webIsDown)
		tc.wantPosts("new", "test, "+webIsDown)
	})
}

func TestHeartbeatIsCalledEachMinute(t *testing.T) {
	runNotified(t, 1, &faults{}, func(tc *testCluster) {
		time.Sleep(10 * time.Minute)

		if calls := tc.webhooks.listCalls("ops-ping"); len(calls) != 11 {
			t.Errorf("calls in 10 minutes = %v, want the first and 10 more", calls)
		}
	})
}

func TestPassiveClusterCallsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := &testCluster{t: t, ctx: t.Context(), signals: newFakeSignals(), ns: api.DefaultNamespace}
		s := &diskSim{testCluster: tc}

		var err error

		s.keys, err = keys.New("s1")
		s.check(err)
		s.startServer(apiserver.NewMemoryStore(), false)

		defer func() { s.stopServer() }()

		s.addNotification("ops")
		s.wantPosts("ops", "test")
		s.applyApp("web", `{"image":"good:1"}`) // there is no node
		s.stopServer()

		s.passiveSince = new(api.Now())
		s.startServer(s.store.Copy(1000), true)
		time.Sleep(20 * time.Minute)
		s.wantPosts("ops")

		if calls := s.webhooks.listCalls("ops-ping"); len(calls) != 1 {
			t.Errorf("heartbeats = %v, want only that of the original", calls)
		}

		s.check(s.client.Call(s.ctx, http.MethodPost, api.ActivatePath, nil, nil, nil))
		time.Sleep(3 * time.Minute)
		s.wantPosts("ops", webIsDown)

		if calls := s.webhooks.listCalls("ops-ping"); len(calls) < 4 {
			t.Errorf("heartbeats = %v, want one each minute after the activation", calls)
		}
	})
}
