//go:build linux && !short

package command

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// host simulates a machine with a network namespace. The test's control plane is at the
// other end of its link.
type host struct {
	*testing.T
	name   string // of the namespace
	dir    string
	run    string
	server string // host:port
	token  string
	client *client.Client
	agent  *exec.Cmd
}

// newHost creates a host. The test program has its own network, so the addresses are free.
func newHost(t *testing.T) *host {
	const (
		serverIP = "10.253.0.1"
		nodeIP   = "10.253.0.2"
	)

	pid := os.Getpid()
	h := &host{T: t, name: fmt.Sprintf("na-%d", pid), dir: t.TempDir(), run: fmt.Sprintf("/run/na-%d", pid)}
	t.Cleanup(h.remove)

	wire := fmt.Sprintf("na%d", pid)
	for _, args := range []string{
		"netns add " + h.name,
		"link add " + wire + " type veth peer name eth0 netns " + h.name,
		"addr add " + serverIP + "/30 dev " + wire,
		"link set " + wire + " up",
		"-n " + h.name + " addr add " + nodeIP + "/30 dev eth0",
		"-n " + h.name + " link set eth0 up",
		"-n " + h.name + " link set lo up",
	} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}

	h.startServer(serverIP)

	if err := testbuild.Programs(h.dir, "nodeagent/clusterd-shim"); err != nil {
		t.Fatal(err)
	}

	return h
}

// startServer starts the control plane.
func (h *host) startServer(ip string) {
	dir := filepath.Join(h.dir, "server")

	srv, err := server.Open(h.Context(), server.Config{
		Name:      "s1",
		DataDir:   dir,
		Listen:    ip + ":0",
		Gossip:    ip + ":0",
		Advertise: ip,
		InMemory:  true,
	})
	if err != nil {
		h.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(h.Context()))
	done := make(chan error, 1)
	go func() { done <- srv.Run(ctx) }()
	h.Cleanup(func() {
		cancel()

		if err := <-done; err != nil {
			h.Error(err)
		}
	})
	h.server = srv.Addr()
	admin := ""
	testkit.Eventually(h.T, "the server is ready", func() bool {
		b, _ := os.ReadFile(filepath.Join(dir, server.AdminTokenFile))
		admin = strings.TrimSpace(string(b))

		return admin != ""
	})

	roots, err := pki.LoadRoots(filepath.Join(dir, server.CACertFile))
	if err != nil {
		h.Fatal(err)
	}

	h.client, err = client.New(client.Config{Addresses: []string{"https://" + h.server}, Token: admin, TLS: roots})
	if err != nil {
		h.Fatal(err)
	}

	h.Cleanup(h.client.Close)

	ca, err := os.ReadFile(filepath.Join(dir, server.CACertFile))
	if err != nil {
		h.Fatal(err)
	}

	pin, err := pki.ReadPin(ca)
	if err != nil {
		h.Fatal(err)
	}

	token := pki.NewJoinToken(pin)
	h.token = token.Reveal()

	_, err = client.Of(h.client, api.Tokens).Create(h.Context(), &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{Role: api.RoleNode, Hash: token.Hash()},
	})
	if err != nil {
		h.Fatal(err)
	}
}

// start starts nodeagent, which is this test program with other arguments. Its umask is that of a hardened machine.
func (h *host) start() {
	h.Helper()
	h.agent = exec.Command("sh", "-c", `umask 077 && exec "$@"`, "sh",
		"nsenter", "--net=/run/netns/"+h.name, os.Args[0], "run",
		"--name", "w1",
		"--server", h.server,
		"--data-dir", h.dir+"/data",
		"--run-dir", h.run,
		"--cgroup", "/"+h.name,
		"--shim", h.dir+"/clusterd-shim",
		"--labels", "zone=a",
		"--writable-layers-size", "64Mi",
	)
	h.agent.Env = append(os.Environ(), "CLUSTERD_JOIN_TOKEN="+h.token)

	log, err := os.OpenFile(h.dir+"/nodeagent.log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		h.Fatal(err)
	}
	defer log.Close()

	h.agent.Stdout = log
	h.agent.Stderr = log
	if err := h.agent.Start(); err != nil {
		h.Fatal(err)
	}
}

// kill kills nodeagent and its children.
func (h *host) kill() {
	if h.agent != nil {
		_ = h.agent.Process.Kill()
		_ = h.agent.Wait()
		h.agent = nil
	}
}

// powerCut ends all processes of the host.
func (h *host) powerCut() {
	h.kill()

	testkit.Eventually(h.T, "all processes of the host have ended", func() bool {
		pids := h.processes() // a shim may have started new ones
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}

		return !slices.ContainsFunc(pids, isAlive)
	})

	if _, err := mounts.Unmount(h.run, h.dir); err != nil {
		h.Error(err)
	}

	_ = os.RemoveAll(h.run)
}

// isAlive reports whether a process exists and is not a zombie.
func isAlive(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

// processes returns the processes of the host. They are recognized by its directories and
// its cgroup.
func (h *host) processes() (pids []int) {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, d := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(d))
		cmd, _ := os.ReadFile(d + "/cmdline")
		cgroup, _ := os.ReadFile(d + "/cgroup")
		if pid != os.Getpid() &&
			(strings.Contains(string(cmd), h.run+"/") || strings.Contains(string(cgroup), ":/"+h.name+"/")) {
			pids = append(pids, pid)
		}
	}

	return pids
}

// waitForResponse repeats a request until its response has all the texts. The server passes these requests on to the
// agent, which may not be connected yet.
func (h *host) waitForResponse(what string, request client.Request, want ...string) {
	h.Helper()

	testkit.EventuallyNoError(h.T, what, func() error {
		resp, err := h.client.Do(h.Context(), request)
		if err != nil {
			return err
		}
		defer resp.Body.Close()

		got, err := io.ReadAll(resp.Body)
		if err != nil {
			return err
		}

		for _, text := range want {
			if !strings.Contains(string(got), text) {
				return fmt.Errorf("got a response without %q:\n%s", text, got)
			}
		}

		return nil
	})
}

func (h *host) remove() {
	if h.Failed() {
		log, _ := os.ReadFile(h.dir + "/nodeagent.log")
		h.Logf("log of nodeagent:\n%s", log[max(0, len(log)-8000):])
	}

	h.powerCut()

	_ = exec.Command("ip", "netns", "del", h.name).Run()
	cgroups, _ := filepath.Glob("/sys/fs/cgroup/*/" + h.name)
	for _, c := range append(cgroups, "/sys/fs/cgroup/"+h.name) {
		_ = exec.Command("find", c, "-depth", "-type", "d", "-delete").Run()
	}
}

func (h *host) pods() []*api.Pod {
	h.Helper()

	pods, _, err := client.Of(h.client, api.Pods).List(h.Context(), "default", nil)
	if err != nil {
		h.Fatal(err)
	}

	return pods
}

// waitForPods waits for n ready pods and returns them.
func (h *host) waitForPods(n, restarts int) []*api.Pod {
	h.Helper()
	var pods []*api.Pod
	testkit.Eventually(h.T, fmt.Sprintf("%d pods are ready, with %d restarts in total", n, restarts), func() bool {
		pods = h.pods()
		good := 0
		sum := 0
		for _, p := range pods {
			sum += p.Status.Restarts()
			if p.Status.Ready {
				good++
			}
		}

		return good == n && sum == restarts
	})

	return pods
}

func (h *host) waitForVerdict(v api.Verdict) {
	h.Helper()
	testkit.Eventually(h.T, "the node is "+string(v), func() bool {
		n, err := client.Of(h.client, api.Nodes).Get(h.Context(), "", "w1")
		return err == nil && n.Status.Health.Verdict == v
	})
}

// TestNode runs a real node: it joins, runs nginx, loses its agent, a process and its
// power, and finally removes everything.
func TestNode(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("ip", "nsenter"), testkit.Image("nginx-1.0"))

	archive, err := os.ReadFile(testkit.ImagePath("nginx-1.0"))
	if err != nil {
		t.Fatal(err)
	}

	h := newHost(t)
	h.start()
	h.waitForVerdict(api.VerdictReady)
	testkit.Eventually(h.T, "the node has reported its labels, capacity and runtime", func() bool {
		node, err := client.Of(h.client, api.Nodes).Get(t.Context(), "", "w1")

		return err == nil && node.Meta.Labels["zone"] == "a" && node.Status.BootID != "" &&
			node.Status.Capacity.Pods > 0 && node.Status.Runtime.Name == "builtin" && len(node.Status.Lacks) == 0
	})

	load := client.Request{Method: http.MethodPost, Path: "/v1/images", Body: archive}
	h.waitForResponse("the node has loaded the image", load, `{"status":"done"`)

	two := 2

	app := &api.App{
		Meta: api.Meta{Name: "web", Namespace: "default"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{
				Image:  "nginx:1.0",
				Memory: "32Mi",
				Ports:  map[string]api.Port{"http": "80"},
				Health: &api.Health{HTTP: "/", Timeout: "1m"},
			}},
			Replicas: &two,
		},
	}
	if _, err := client.Of(h.client, api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	before := h.waitForPods(2, 0)
	metrics := client.Request{Method: http.MethodGet, Path: "/v1/nodes/w1/metrics"}
	h.waitForResponse("the node's metrics count the pods", metrics,
		`clusterd_node_pods{phase="running"} 2`,
		"clusterd_node_containers_running 2",
		"clusterd_node_services_programmed_seconds_count",
		"clusterd_build_info",
		`clusterd_disk_available_bytes{role="node"}`,
		`clusterd_certificate_expiration_timestamp_seconds{role="node"}`,
	)
	h.checkLoopback(before[0])
	h.checkLogAfterCrashes()

	h.kill()
	h.start()
	h.waitForVerdict(api.VerdictReady)
	time.Sleep(2 * time.Second) // gives a faulty agent the time to restart containers
	h.waitForResponse("the new agent has adopted the pods", metrics, "clusterd_node_containers_running 2")

	for i, p := range h.waitForPods(2, 0) {
		if fmt.Sprint(p.Status) != fmt.Sprint(before[i].Status) {
			t.Errorf("status after the agent's restart is\n%+v\nwant it unchanged:\n%+v", p.Status, before[i].Status)
		}
	}

	if err := syscall.Kill(before[0].Status.Containers[api.MainContainer].PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}

	h.waitForPods(2, 1)

	cut := time.Now()
	h.powerCut()
	h.start()
	testkit.Eventually(h.T, "two pods that started after the power cut are ready", func() bool {
		pods := h.pods()

		return len(pods) == 2 && !slices.ContainsFunc(pods, func(p *api.Pod) bool {
			return !p.Status.Ready || p.Status.Containers[api.MainContainer].StartedAt.Before(cut)
		})
	})

	for i, p := range h.pods() {
		switch {
		case p.Meta.CreatedAt.After(cut):
			t.Logf("%s was replaced: the node was declared dead before it was back", p.Meta.Name)
		case p.Meta.UID != before[i].Meta.UID || p.Status.IP != before[i].Status.IP || p.Status.Fatal != nil ||
			p.Status.Containers[api.MainContainer].Restarts == 0:
			t.Errorf("status after the reboot is\n%+v\nwant the same pod and IP, restarted and not fatal; it was\n%+v",
				p.Status, before[i].Status)
		}
	}

	if err := client.Of(h.client, api.Apps).Delete(t.Context(), "default", "web", ""); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(h.T, "every pod is gone", func() bool { return len(h.pods()) == 0 })
	testkit.Eventually(h.T, "no container is left", func() bool {
		shims := 0
		for _, pid := range h.processes() {
			cmd, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.Contains(string(cmd), "clusterd-shim") {
				shims++
			}
		}

		pins, _ := filepath.Glob(h.run + "/network/sandboxes/*")
		// the namespace for probes stays
		pins = slices.DeleteFunc(pins, func(pin string) bool { return filepath.Base(pin) == "probe" })

		return shims == 0 && len(pins) == 0
	})
}
