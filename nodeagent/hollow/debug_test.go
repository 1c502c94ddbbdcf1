package hollow_test

import (
	"bufio"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// debugClient is the caller of a debug container. Its fields are set after cluster.after.
type debugClient struct {
	net.Conn
	waits []string
	exit  *tunnel.Exit
}

// upgradable is a response that can be upgraded to a connection in memory.
type upgradable struct {
	*httptest.ResponseRecorder
	conn net.Conn
}

func (u upgradable) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return u.conn, bufio.NewReadWriter(bufio.NewReader(u.conn), bufio.NewWriter(u.conn)), nil
}

// debug runs a command that writes 5 GB and never ends, in a debug container of the pod web-1.
func (c *cluster) debug(image string) *debugClient {
	c.Helper()

	query := url.Values{"image": {image}, "command": {"/toolbox", "fill=5000000000", "forever"}, "stdin": {"true"}}
	path := "/v1/pods/" + c.get("web-1").Meta.UID + "/debug?" + query.Encode()
	near, far := net.Pipe()
	handler := c.agent.Handler()

	go func() {
		defer far.Close()

		handler.ServeHTTP(upgradable{httptest.NewRecorder(), far}, must(http.ReadRequest(bufio.NewReader(far))))
	}()

	request := must(http.NewRequest(http.MethodPost, "http://w1"+path, nil))
	caller := &debugClient{Conn: must(tunnel.Upgrade(c.Context(), near, request, tunnel.ExecProtocol))}

	go func() {
		defer caller.Close()

		for frames := tunnel.NewFrames(caller); caller.exit == nil; {
			switch kind, data, err := frames.Read(); {
			case err != nil:
				return
			case kind == tunnel.FrameWaiting:
				caller.waits = append(caller.waits, string(data))
			case kind == tunnel.FrameExit:
				_ = json.Unmarshal(data, &caller.exit) // the tests fail without it
			}
		}
	}()

	c.after(5 * time.Second)

	return caller
}

func (c *cluster) listDebugContainers() (all []runtime.Container) {
	for _, st := range must(c.rt.List(c.Context())) {
		if spec, _ := c.rt.Container(st.ID); spec.Target != "" {
			all = append(all, spec)
		}
	}

	return all
}

func (c *cluster) wantDebugError(caller *debugClient, want string) {
	c.Helper()

	if exit := api.Deref(caller.exit); exit.Code == 0 || !strings.Contains(exit.Error, want) {
		c.Errorf("got the exit %+v, want the error %q", exit, want)
	}
}

func TestDebugContainerHasNoMoreThanItsPod(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			s.Env = map[string]string{"MODE": "live"}
			s.Limits = &api.Limits{Memory: "64Mi"}
			s.Security = &api.Security{Drop: []string{"ALL"}, NoNewPrivileges: new(false)}
		})
		c.after(5 * time.Second)

		// A restarted agent must know the sandbox again.
		c.stop()
		c.start()
		c.after(time.Minute)

		before := c.get("web-1")
		caller := c.debug("toolbox")

		if want := []string{"the debug container to start", ""}; len(caller.waits) < 3 ||
			caller.waits[0] != "image toolbox" || !slices.Equal(caller.waits[len(caller.waits)-2:], want) {
			c.Errorf("got the waits %q, want the image, and finally %q", caller.waits, want)
		}

		target, _ := c.rt.Container(c.mainID("web-1"))
		target.Security.NewRights = false

		got := c.listDebugContainers()[0]
		if !reflect.DeepEqual(got.Security, target.Security) || !reflect.DeepEqual(got.Sandbox, target.Sandbox) {
			c.Errorf("got %+v, want the privileges and the sandbox of %+v", got, target)
		}

		if got.Target != target.ID || got.Pod != target.Pod || got.MemoryLimit != 64<<20 || got.Env != nil {
			c.Errorf("got %+v, want the pod and the limit of %s, without its variables", got, target.ID)
		}

		c.after(2 * time.Minute) // the periodic list must leave it alone

		if caller.exit != nil || len(c.listDebugContainers()) != 1 {
			c.Errorf("got the exit %+v, want a session that lasts", caller.exit)
		}

		caller.Close()
		c.after(5 * time.Second)

		if after := c.get("web-1"); !reflect.DeepEqual(after.Status, before.Status) {
			c.Errorf("got the status %+v, want it unchanged: %+v", after.Status, before.Status)
		}
	})
}

func TestDebugContainerIsRemoved(t *testing.T) {
	for name, test := range map[string]struct {
		end       func(c *cluster, caller *debugClient)
		wantError string
	}{
		"the client leaves": {end: func(_ *cluster, caller *debugClient) { caller.Close() }},
		"the client leaves unread input": {end: func(_ *cluster, caller *debugClient) {
			_ = tunnel.NewFrames(caller).Write(tunnel.FrameStdin, []byte("unread"))
			caller.Close()
		}},
		"the first removal fails": {end: func(c *cluster, caller *debugClient) {
			c.rt.Break(runtime.ErrUnavailable)
			caller.Close()
			c.after(time.Second)
			c.rt.Break(nil)
		}},
		"the agent restarts": {end: func(c *cluster, _ *debugClient) {
			c.stop()
			c.start()
		}},
		"the target crashes": {
			end:       func(c *cluster, _ *debugClient) { c.rt.Crash(c.mainID("web-1"), 1) },
			wantError: "container main has ended",
		},
		"the pod is deleted": {
			end:       func(c *cluster, _ *debugClient) { c.deletePod("web-1") },
			wantError: "container main has ended",
		},
		"it fills the disk": {
			end:       func(c *cluster, _ *debugClient) { c.disk.Store(95) },
			wantError: "nearly full disk",
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(c *cluster) {
				c.create("web-1", nil)
				c.after(5 * time.Second)

				caller := c.debug("toolbox")
				defer c.after(5 * time.Second)
				defer caller.Close()

				if n := len(c.listDebugContainers()); n != 1 {
					c.Fatalf("got %d debug containers and the exit %+v, want one", n, caller.exit)
				}

				test.end(c, caller)
				c.after(70 * time.Second)

				if left := c.listDebugContainers(); left != nil {
					c.Errorf("got %+v, want no debug container", left)
				}

				if test.wantError != "" {
					c.wantDebugError(caller, test.wantError)
				}
			})
		})
	}
}

func TestDebugContainerIsRefused(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", nil)
		c.rt.AddImage("tools:1", fake.Toolbox())
		c.after(5 * time.Second)

		c.wantDebugError(c.debug("missing"), "clusterd image load")
		c.wantDebugError(c.debug("private"), "pull secret")

		var callers []*debugClient
		for range 4 {
			callers = append(callers, c.debug("tools:1"))
		}

		c.wantDebugError(c.debug("tools:1"), "the pod has 4 debug containers")

		for _, caller := range callers {
			caller.Close()
		}

		c.rt.SetLacks(map[runtime.Capability]string{runtime.DebugContainers: "it is CRI"})
		c.after(2 * time.Minute)
		c.wantDebugError(c.debug("tools:1"), "node w1 lacks the capability debug_containers: it is CRI")
	})
}
