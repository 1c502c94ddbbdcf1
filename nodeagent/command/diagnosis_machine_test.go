//go:build linux && !short

package command

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/vishvananda/netns"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// checkLogAfterCrashes crashes the agent, and checks that the next one serves the log with the crash.
func (h *host) checkLogAfterCrashes() {
	h.Helper()

	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", h.agent.Process.Pid))
	for _, list := range lists {
		children, _ := os.ReadFile(list) // the thread may have ended

		for pid := range strings.FieldsSeq(string(children)) {
			var child int
			if _, err := fmt.Sscan(pid, &child); err != nil {
				h.Fatal(err)
			}

			if line, _ := os.ReadFile("/proc/" + pid + "/cmdline"); strings.HasSuffix(string(line), "\x00agent\x00") {
				_ = syscall.Kill(child, syscall.SIGABRT) // the log shows whether it has worked
			}
		}
	}

	log := client.Request{Method: http.MethodGet, Path: "/v1/nodes/w1/logs"}
	h.waitForResponse("the node's log has the crash of the agent", log,
		"nodeagent: node started", "SIGABRT: abort", "child process exited; restarting it: child=agent")
}

// checkLoopback checks that a forwarded port reaches the loopback of a pod, and that the proxy does not.
func (h *host) checkLoopback(pod *api.Pod) {
	h.Helper()

	roots, err := pki.LoadRoots(filepath.Join(h.dir, "server", server.CACertFile))
	if err != nil {
		h.Fatal(err)
	}

	token, err := os.ReadFile(filepath.Join(h.dir, "server", server.AdminTokenFile))
	if err != nil {
		h.Fatal(err)
	}

	path := client.Path(api.Pods.Info(), pod.Meta.Namespace, pod.Meta.Name)

	for port, ip := range map[string]string{"6060": "127.0.0.1", "5005": "::1"} {
		h.listenInPod(pod, net.JoinHostPort(ip, port))

		r, err := http.NewRequest(http.MethodPost, "https://"+h.server+path+"/connect?port="+port, nil)
		if err != nil {
			h.Fatal(err)
		}

		r.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))

		conn, err := tunnel.Dial(h.Context(), h.server, roots, r, tunnel.ExecProtocol)
		if err != nil {
			h.Fatalf("connect to %s of the pod: %v", ip, err)
		}

		conn.Close()

		err = h.client.Call(h.Context(), http.MethodGet, path+"/proxy/"+port+"/", nil, nil, nil)
		if !api.Is(err, api.Conflict) {
			h.Errorf("proxy to %s of the pod: got %v, want that the port does not answer", ip, err)
		}
	}
}

// listenInPod serves HTTP at an address in the network of a pod, until the test ends.
func (h *host) listenInPod(pod *api.Pod, address string) {
	h.Helper()

	ns, err := netns.GetFromPath(filepath.Join(h.run, "network", "sandboxes", pod.Meta.UID, "net"))
	if err != nil {
		h.Fatal(err)
	}
	defer ns.Close()

	var listener net.Listener

	err = thread.Run(func() (err error) {
		if err := netns.Set(ns); err != nil {
			return err
		}

		listener, err = net.Listen("tcp", address)

		return err
	})
	if err != nil {
		h.Fatal(err)
	}

	h.Cleanup(func() { listener.Close() })

	go func() { _ = http.Serve(listener, http.NotFoundHandler()) }() // ends when the listener is closed
}
