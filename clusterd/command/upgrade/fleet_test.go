package upgrade

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// downtime is how long a simulated node is silent for an installation or a reboot.
const downtime = 3 * time.Minute

// simulation serves a cluster with the nodes w1 and w2, whose machines work in virtual time.
type simulation struct {
	t *testing.T

	mu        sync.Mutex
	nodes     map[string]*simulatedNode
	servers   []*api.Server
	pods      []*api.Pod // on each node
	volumes   []*api.Volume
	ofServer  map[string]api.MaintenanceStatus // by name
	app       api.App
	force     bool
	primaryOn string                                         // the node that has a primary, instead of pods
	verdicts  map[api.MaintenanceAction]api.MaintenancePhase // how requests end; done by default
	requests  []string                                       // such as "w1 reboot"
}

type simulatedNode struct {
	api.Node

	status api.MaintenanceStatus
	backAt time.Time
}

func simulate(t *testing.T, test func(*testing.T, *simulation)) {
	synctest.Test(t, func(t *testing.T) {
		s := &simulation{t: t, nodes: map[string]*simulatedNode{}}
		s.verdicts = map[api.MaintenanceAction]api.MaintenancePhase{}

		for _, name := range []string{"w1", "w2"} {
			node := &simulatedNode{status: api.MaintenanceStatus{Version: "1.0.0"}}
			node.Kind = api.Nodes.Name
			node.Meta = api.Meta{Name: name, Generation: 1}
			node.Status = api.NodeStatus{Version: "1.0.0", BootID: "boot"}
			node.Status.Health.Verdict = api.VerdictReady
			s.nodes[name] = node
		}

		test(t, s)
	})
}

func (s *simulation) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, node := range s.nodes {
		s.finishRequest(node)
	}

	lists := map[string]any{
		"/v1/servers": s.servers,
		"/v1/nodes":   []api.Node{s.nodes["w1"].Node, s.nodes["w2"].Node},
		"/v1/pods":    s.pods,
		"/v1/volumes": s.volumes,

		"/v1/namespaces/shop/pods": s.pods,
	}

	if node := r.URL.Query().Get("node"); s.primaryOn != "" && node == s.primaryOn {
		lists["/v1/pods"] = []*api.Pod{{Status: api.PodStatus{Primary: &api.PrimaryReport{}}}}
	}

	var response any

	switch list, isList := lists[r.URL.Path]; {
	case isList:
		response = map[string]any{"items": list, "revision": 1}
	case strings.Contains(r.URL.Path, "/apps/"):
		response = s.app
	case strings.HasPrefix(r.URL.Path, "/v1/servers/"):
		name := strings.Split(r.URL.Path, "/")[3]
		response = s.ofServer[name]

		if r.Method == http.MethodPost {
			s.requests = append(s.requests, "server "+name)
		}
	default:
		response = s.serveNode(r)
	}

	if err, ok := response.(*api.Error); ok {
		w.WriteHeader(int(err.Code))
	}

	_ = json.NewEncoder(w).Encode(response)
}

func (s *simulation) serveNode(r *http.Request) any {
	name, isMaintenance := strings.CutSuffix(strings.TrimPrefix(r.URL.Path, "/v1/nodes/"), "/maintenance")
	node := s.nodes[name]

	switch {
	case r.Method == http.MethodPut:
		var written api.Node

		_ = json.NewDecoder(r.Body).Decode(&written)
		node.Spec = written.Spec
		node.Effective = written.Spec.WithDefaults()
		node.Status.Drain = &api.DrainStatus{Phase: api.DrainDone}

		if len(s.pods) > 0 {
			node.Status.Drain.Phase = api.DrainRunning
		}

		return node.Node
	case !isMaintenance:
		return node.Node
	case time.Now().Before(node.backAt):
		return api.Errorf(api.Unready, "node %s is not connected", name)
	case r.Method == http.MethodPost:
		var request api.MaintenanceRequest

		_ = json.NewDecoder(r.Body).Decode(&request)
		if request.Action == api.MaintenanceReboot && request.BootID != node.Status.BootID {
			return api.Errorf(api.Precondition, "node %s has rebooted since", name)
		}

		node.status.Request = request
		node.status.Phase = api.MaintenanceRunning
		node.status.Message = "working"
		s.requests = append(s.requests, name+" "+node.status.Request.String())

		if node.status.Request.Action != api.MaintenanceCheck {
			node.backAt = time.Now().Add(downtime)
		}
	}

	return node.status
}

func (s *simulation) finishRequest(node *simulatedNode) {
	if !node.status.IsBusy() || time.Now().Before(node.backAt) {
		return
	}

	request := node.status.Request
	node.status.Phase = api.MaintenanceDone

	switch verdict := s.verdicts[request.Action]; {
	case verdict != "":
		node.status.Phase = verdict
		node.status.Message = "the verdict"
	case request.Action == api.MaintenanceInstall:
		node.status.Version = request.Version
		node.Status.Version = request.Version
		s.app.Status.Ready = 0
	case request.Action == api.MaintenanceReboot:
		node.Status.BootID += ".next"
		node.status = api.MaintenanceStatus{Version: node.status.Version}
	}
}

// run runs a command, interrupts it after a time, and returns what it has printed, followed by its error.
func (s *simulation) run(
	interruptAfter time.Duration,
	input string,
	command func(context.Context, operator) error,
) string {
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()

	interrupt := time.AfterFunc(interruptAfter, cancel)
	defer interrupt.Stop()

	var stdout, stderr bytes.Buffer

	env := cli.New(strings.NewReader(input), &stdout, &stderr)
	err := command(ctx, operator{Env: env, client: client.InProcess(s)})

	env.Close()
	synctest.Wait() // a request that the command has given up may still read the simulation

	return fmt.Sprintf("%s%serror: %v", &stdout, &stderr, err)
}

func (s *simulation) upgrade(interruptAfter time.Duration, input string) string {
	return s.run(interruptAfter, input, func(ctx context.Context, o operator) error {
		return (&upgrade{operator: o, version: "2.0.0", timeout: downtime + time.Minute, force: s.force}).run(ctx)
	})
}

func (s *simulation) reboot(interruptAfter time.Duration) string {
	return s.run(interruptAfter, "", func(ctx context.Context, o operator) error {
		r := &reboot{operator: o, node: nodeNamed("w1"), deadline: downtime, timeout: downtime, force: s.force}
		return r.run(ctx)
	})
}

// want checks the output of a command, and all requests that machines have got.
func (s *simulation) want(got, text, requests string) {
	s.t.Helper()

	if !strings.Contains(got, text) {
		s.t.Errorf("got\n%s\nwant %q", got, text)
	}

	if all := strings.Join(s.requests, ", "); all != requests {
		s.t.Errorf("got the requests %q, want %q; output:\n%s", all, requests, got)
	}
}

func (s *simulation) wantSpec(want api.NodeSpec) {
	s.t.Helper()

	got := s.nodes["w1"].Spec
	if got.Closed() != want.Closed() || api.Deref(got.Drain) != api.Deref(want.Drain) {
		s.t.Errorf("got %+v with the drain %+v, want %+v with %+v", got, got.Drain, want, want.Drain)
	}
}

func (s *simulation) addPod() *api.Pod {
	pod := &api.Pod{
		Meta:   api.Meta{Namespace: "shop"},
		Spec:   api.PodSpec{App: "web"},
		Status: api.PodStatus{Ready: true},
	}
	s.pods = append(s.pods, pod)
	s.app = api.App{Meta: api.Meta{Namespace: "shop", Name: "web"}, Status: api.AppStatus{Desired: 1, Ready: 1}}

	return pod
}

const bothInstalled = "w1 install 2.0.0, w2 install 2.0.0"

func TestUpgradeNeedsConfirmation(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.want(s.upgrade(time.Hour, ""), "use --yes", "")
		s.want(s.upgrade(time.Hour, "no\n"), "cancelled", "")
		s.want(s.upgrade(time.Hour, "yes\n"), "Upgrade complete: 2 at 2.0.0", bothInstalled)
		s.want(s.upgrade(time.Hour, ""), "0 skipped.\nerror: <nil>", bothInstalled)
	})
}

func TestUpgradeResumesInTheMiddleOfAMachine(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.want(s.upgrade(time.Minute, "yes\n"), "To resume: clusterd upgrade 2.0.0", "w1 install 2.0.0")
		s.want(s.upgrade(time.Hour, "yes\n"), "Upgrade complete", bothInstalled)
	})
}

func TestUpgradeWaitsForTheVerdictOfASilentNode(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.verdicts[api.MaintenanceInstall] = api.MaintenanceRolledBack
		s.want(s.upgrade(time.Hour, "yes\n"), "stopped at node/w1: the verdict", "w1 install 2.0.0")
	})
}

func TestUpgradeStopsIfPodsAreNoLongerReady(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.addPod()
		s.want(s.upgrade(time.Hour, "yes\n"), "--timeout has passed while waiting for the pods", "w1 install 2.0.0")
	})
}

func TestUpgradeDoesNotResumePastTheNodeThatItBroke(t *testing.T) {
	for name, c := range map[string]struct {
		setBroken func(s *simulation, isBroken bool)
		text      string
	}{
		"pod": {func(s *simulation, isBroken bool) { s.pods[0].Status.Ready = !isBroken }, "a pod to be ready"},
		"node": {
			func(s *simulation, isBroken bool) {
				s.nodes["w1"].Status.Health.Verdict = api.VerdictReady
				if isBroken {
					s.nodes["w1"].Status.Health.Verdict = api.VerdictNotReady
				}
			},
			"node/w1 to be ready",
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, s *simulation) {
				s.addPod()
				s.want(s.upgrade(time.Hour, "yes\n"), "stopped at node/w1", "w1 install 2.0.0")

				c.setBroken(s, true)
				s.want(s.upgrade(time.Hour, "yes\n"), c.text, "w1 install 2.0.0")

				c.setBroken(s, false)
				s.want(s.upgrade(time.Hour, "yes\n"), "Upgrade complete", bothInstalled)
			})
		})
	}
}

func TestLastNodeCanBeSkipped(t *testing.T) {
	s := state{Version: "2.0.0", Skip: []string{"w2"}, Maintenance: map[string]api.MaintenanceStatus{
		"node/w1": {Version: "2.0.0", Request: api.MaintenanceRequest{Version: "2.0.0"}},
	}}

	for name, version := range map[string]string{"w1": "2.0.0", "w2": "2.0.0", "w3": "1.0.0"} {
		s.Nodes = append(s.Nodes, &api.Node{Meta: api.Meta{Name: name}, Status: api.NodeStatus{Version: version}})
	}

	if got := computePlan(s).lastNode; got != "" {
		t.Errorf("got the last node %q, want none", got)
	}
}

func TestUpgradeRestartsNoServerWhileAnotherReboots(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.addServers(api.ServerVoter)
		s.nodes["w2"].Spec.Drain = &api.Drain{Reboot: "boot"}

		s.want(s.upgrade(time.Hour, "yes\n"), "waiting for the reboot of node/w2", "")
	})
}

const rebooted = "w1 check, w1 reboot"

func TestRebootRestoresTheNode(t *testing.T) {
	for _, spec := range []api.NodeSpec{{}, {Cordoned: true}, {Drain: &api.Drain{Deadline: "1h"}}} {
		simulate(t, func(_ *testing.T, s *simulation) {
			s.nodes["w1"].Spec = spec
			s.nodes["w1"].Status.Drain = &api.DrainStatus{Phase: api.DrainDone}

			s.want(s.reboot(time.Hour), "has rebooted", rebooted)
			s.wantSpec(spec)
		})
	}
}

func TestRebootTakesTheNodeOfAPrimaryLast(t *testing.T) {
	for _, c := range []struct{ primaryOn, want string }{
		{"w1", "w2 check, w2 reboot, " + rebooted},
		{"w2", rebooted + ", w2 check, w2 reboot"},
	} {
		simulate(t, func(_ *testing.T, s *simulation) {
			s.primaryOn = c.primaryOn

			got := s.run(time.Hour, "", func(ctx context.Context, o operator) error {
				return rebootNodes(
					ctx,
					reboot{operator: o, deadline: downtime, timeout: downtime},
					[]string{"w1", "w2"},
				)
			})
			s.want(got, "error: <nil>", c.want)
		})
	}
}

func TestRebootResumesWithoutASecondReboot(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Hour} {
		simulate(t, func(_ *testing.T, s *simulation) {
			s.want(s.reboot(time.Minute), "stays drained. To resume: clusterd node reboot w1", rebooted)
			s.wantSpec(api.NodeSpec{Drain: &api.Drain{Deadline: "3m0s", Volumes: "wait", Reboot: "boot"}})

			time.Sleep(pause)
			s.want(s.reboot(time.Hour), "has rebooted", rebooted)
			s.wantSpec(api.NodeSpec{})
		})
	}
}

func TestRebootOfADrainedNodeDoesNotOfferToResume(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.nodes["w1"].Spec.Drain = &api.Drain{}
		s.nodes["w1"].Status.Drain = &api.DrainStatus{Phase: api.DrainDone}

		s.want(s.reboot(time.Minute), "Another run would reboot it again", rebooted)
	})
}

func TestRebootThatDoesNotHappenLeavesNoDrain(t *testing.T) {
	for name, c := range map[string]struct {
		prepare        func(*simulation)
		text, requests string
	}{
		"interrupted drain": {func(s *simulation) { s.addPod() }, "drain is cancelled", "w1 check"},
		"helper does not run": {
			func(s *simulation) { s.verdicts[api.MaintenanceCheck] = api.MaintenanceRefused },
			"nothing has changed: the verdict", "w1 check",
		},
		"systemd refuses": {
			func(s *simulation) { s.verdicts[api.MaintenanceReboot] = api.MaintenanceRefused },
			"drain is cancelled", rebooted,
		},
		"another server is dead": {
			func(s *simulation) { s.addServers(api.ServerDead) }, "server/w2, which is dead", "",
		},
		"another server reboots": {
			func(s *simulation) {
				s.addServers(api.ServerVoter)
				s.nodes["w2"].Spec.Drain = &api.Drain{Reboot: "boot"}
			},
			"node/w2 is a server too", "",
		},
		"another server reboots after a drain by hand": {
			func(s *simulation) {
				s.addServers(api.ServerVoter)
				s.nodes["w2"].Spec.Drain = &api.Drain{}
				s.nodes["w2"].status.Request.Action = api.MaintenanceReboot
				s.nodes["w2"].status.Phase = api.MaintenanceDone
			},
			"node/w2 is a server too", "",
		},
		"its own server installs": {
			func(s *simulation) {
				s.addServers(api.ServerVoter)
				s.ofServer = map[string]api.MaintenanceStatus{"w1": {Phase: api.MaintenanceRunning}}
			},
			"server/w1, which is busy", "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, s *simulation) {
				c.prepare(s)
				s.want(s.reboot(downtime+time.Minute), c.text, c.requests)
				s.wantSpec(api.NodeSpec{})
			})
		})
	}
}

// addServers makes both machines servers.
func (s *simulation) addServers(roleOfSecond api.ServerRole) {
	s.servers = []*api.Server{
		{Meta: api.Meta{Name: "w1"}, Spec: api.ServerSpec{Address: "10.0.0.1:7443"}},
		{Meta: api.Meta{Name: "w2"}, Spec: api.ServerSpec{Address: "10.0.0.2:7443"}},
	}
	s.servers[1].Status.Role = roleOfSecond
}

func TestRebootDoesNotWaitForPinnedPods(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.addPod().Spec.Mounts = map[string]api.Mount{"/data": {Volume: "data"}}
		s.volumes = []*api.Volume{{Meta: api.Meta{Namespace: "shop", Name: "data"}}}

		s.want(s.reboot(time.Hour), "has rebooted", rebooted)
	})
}

func TestMaintenanceNamesTheMissingMember(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.addPod().Spec.Ordinal = new(0)
		s.addPod().Spec.Ordinal = new(2)
		s.app.Effective = api.AppSpec{Replicas: new(3), Stateful: &api.Stateful{}}

		s.want(s.reboot(time.Hour), "is missing web-1", "")
		s.wantSpec(api.NodeSpec{})
		s.want(s.upgrade(time.Hour, "yes\n"), "is missing web-1", "")

		s.force = true
		s.app.Status.Ready = 0 // the simulation takes the ready pods down
		s.want(s.upgrade(time.Hour, "yes\n"), "Upgrade complete", bothInstalled)
	})
}
