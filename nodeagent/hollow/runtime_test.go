package hollow_test

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The node loses its user namespaces after the pods were bound to it.
func TestNodeWithoutUserNamespacesRefusesPodsThatRequireThem(t *testing.T) {
	run(t, func(c *cluster) {
		c.stop()
		c.create("lenient", nil)
		c.allow(api.Allow{NodesWithoutUserNamespaces: new(false)})
		c.create("strict", nil)

		c.node.Lacks = api.MissingCapabilities{api.CapabilityUserNamespaces: "the kernel is too old"}
		c.start()
		c.after(30 * time.Second)

		if st := c.get("lenient").Status; !st.Ready {
			t.Errorf("a pod that accepts the node is %+v, want ready", st)
		}

		cause := api.Deref(c.get("strict").Status.Fatal).Message
		for _, want := range []string{"allow.nodes_without_user_namespaces", "the kernel is too old"} {
			if !strings.Contains(cause, want) {
				t.Errorf("the cause is %q, want %q in it", cause, want)
			}
		}

		late := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "late"}, Spec: c.get("lenient").Spec}
		if _, err := c.pods.Create(c.Context(), late); !api.Is(err, api.Conflict) {
			t.Errorf("a new pod with the node: got %v, want a conflict", err)
		}
	})
}

func (c *cluster) nodeStatus() api.NodeStatus {
	return must(client.Of(c.client, api.Nodes).Get(c.Context(), "", "w1")).Status
}

func TestNodeRestartsWithARuntimeWithoutTheLease(t *testing.T) {
	run(t, func(c *cluster) {
		c.stop()
		c.create("web", nil)
		c.create("db", stateful(api.KeepIsolated))

		c.rt.SetLacks(map[runtime.Capability]string{runtime.Lease: "it has its own kernel"})
		c.node.Lacks = api.MissingCapabilities{api.CapabilityUserNamespaces: "the kernel is too old"}
		c.rt.Break(errors.New("it still starts")) // the agent must not take its silence for a capability
		c.start()
		c.after(5 * time.Second)
		c.rt.Break(nil)
		c.after(20 * time.Second)

		st := c.nodeStatus()
		if st.Runtime.Version == "" || st.Lacks.String() != "lease,user_namespaces" {
			t.Errorf("the node reports %s without %q, want its runtime and both capabilities", st.Runtime, st.Lacks)
		}

		if got := c.containers(); got != "main.0=running" || !c.get("web").Status.Ready {
			t.Errorf("the node has %q, want only the container of web", got)
		}

		const want = "stateful: the node lacks the capability lease: it has its own kernel"
		if cause := api.Deref(c.get("db").Status.Fatal).Message; !strings.Contains(cause, want) {
			t.Errorf("the cause is %q, want %q in it", cause, want)
		}

		late := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "late"}, Spec: c.get("db").Spec}
		late.Spec.Ordinal = new(1)

		_, err := c.pods.Create(c.Context(), late)
		if !api.Is(err, api.Conflict) || !strings.Contains(err.Error(), "capability lease") {
			t.Errorf("a new stateful pod with the node: got %v, want a conflict that names the capability", err)
		}

		c.rt.SetLacks(nil) // an upgrade of the runtime
		c.after(time.Minute)

		if got := c.nodeStatus().Lacks.String(); got != "user_namespaces" {
			t.Errorf("after the upgrade the node lacks %q, want only user_namespaces", got)
		}
	})
}

func TestServersKnowAllCapabilitiesOfRuntimes(t *testing.T) {
	for _, capability := range slices.Concat(runtime.Capabilities, runtime.Guarantees) {
		known := api.NodeCapability(capability)
		if !slices.Contains(api.NodeCapabilities, known) {
			t.Errorf("%s is not among %v", capability, api.NodeCapabilities)
		}

		if got, want := known.Setting() != "", slices.Contains(runtime.Capabilities, capability); got != want {
			t.Errorf("a setting requires %s: got %t, want %t", capability, got, want)
		}
	}
}

func TestAllContainersDescribeTheSameSandbox(t *testing.T) {
	run(t, func(c *cluster) {
		sysctls := map[string]string{"kernel.shm_rmid_forced": "1"}

		c.allow(api.Allow{Privileged: new(true), HostNetwork: new(true)})
		c.create("web", func(s *api.PodSpec) {
			s.HostNetwork = new(true)
			s.Sysctls = sysctls
			s.Sidecars = map[string]api.Container{
				"vpn": {
					Image:             "vpn:1",
					ContainerSettings: api.ContainerSettings{Security: &api.Security{Privileged: new(true)}},
				},
			}
		})
		c.after(5 * time.Second)

		want := runtime.Sandbox{
			Name:        "web",
			Hostname:    "web",
			IP:          "127.0.0.1",
			HostNetwork: true,
			Privileged:  true,
			Sysctls:     sysctls,
		}
		if main, _ := c.rt.Container(c.mainID("web")); !reflect.DeepEqual(main.Sandbox, want) {
			t.Errorf("the sandbox is %+v, want %+v", main.Sandbox, want)
		}
	})
}

func TestNetworkStaysUntilTheRuntimeHasRemovedThePod(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web", nil)
		c.after(3 * time.Second)

		uid := c.get("web").Meta.UID
		c.rt.BreakRemovePod(uid, errors.New("the sandbox is busy"))
		c.deletePod("web")
		c.after(30 * time.Second)

		if got := must(c.node.Network.List(c.Context())); len(got) != 1 {
			t.Errorf("the network has the pods %v, want %s", got, uid)
		}

		if got := c.get("web").Status.Message; !strings.Contains(got, "the sandbox is busy") {
			t.Errorf("the message is %q, want the error of the runtime", got)
		}

		c.rt.BreakRemovePod(uid, nil)
		c.after(10 * time.Second)

		if got := slices.Concat(must(c.rt.Pods(c.Context())), must(c.node.Network.List(c.Context()))); len(got) != 0 {
			t.Errorf("the runtime and the network have the pods %v, want none", got)
		}
	})
}

func TestPodThatOnlyTheRuntimeHasIsRemoved(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web", nil)
		c.rt.BreakRemovePod("orphan", errors.New("the sandbox is busy"))
		c.after(90 * time.Second)
		c.rt.BreakRemovePod("orphan", nil)
		c.after(time.Minute)

		if got, want := must(c.rt.Pods(c.Context())), []string{c.get("web").Meta.UID}; !slices.Equal(got, want) {
			t.Errorf("the runtime has the pods %v, want %v", got, want)
		}
	})
}

// loseSandbox makes the runtime lose the sandbox of a pod, and crashes its sidecar log, whose restart shows that.
func (c *cluster) loseSandbox(name string) {
	uid := c.get(name).Meta.UID
	c.rt.LoseSandbox(uid)
	c.rt.Crash(uid+".log.0", 1)
}

func TestLostSandboxRestartsAllContainers(t *testing.T) {
	for name, restartsAgent := range map[string]bool{"one agent": false, "the agent restarts meanwhile": true} {
		t.Run(name, func(t *testing.T) {
			run(t, func(c *cluster) {
				c.create("web", func(s *api.PodSpec) {
					s.Image = "ignores-term"
					s.Init = []api.Init{{Name: "prepare", Image: "migrate:1"}}
					s.Sidecars = map[string]api.Container{"log": {Image: "vector:1"}, "proxy": {Image: "envoy:1"}}
				})
				c.after(5 * time.Second)

				ip := c.get("web").Status.IP
				c.loseSandbox("web")
				c.after(5 * time.Second)

				if st := c.get("web").Status; st.Ready || !strings.Contains(st.Message, "lost the sandbox") {
					t.Errorf("in the grace period of main: got %+v, want not ready, with the cause", st)
				}

				if restartsAgent {
					c.stop()
					c.start()
				}

				c.after(20 * time.Second)

				const want = "log.1=running main.1=running prepare.1=exited proxy.1=running"
				if got := c.containers(); got != want {
					t.Errorf("the node has %q, want %q", got, want)
				}

				if st := c.get("web").Status; !st.Ready || st.IP != ip || st.Fatal != nil {
					t.Errorf("got %+v, want ready, with the address %s", st, ip)
				}
			})
		})
	}
}

func TestLostSandboxDoesNotRunAJobTwice(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("job-1", once("exit-0-after-1m"))
		c.after(5 * time.Second)
		c.loseSandbox("job-1")
		c.after(20 * time.Second)

		st := c.get("job-1").Status
		if st.Phase != api.PhaseFailed || !strings.Contains(st.Message, "lost the sandbox") || c.containers() != "" {
			t.Errorf("got %+v and the containers %q, want failed with the cause, and none", st, c.containers())
		}
	})
}

// Other programs can remove containers from a runtime of the machine.
func TestContainerThatTheRuntimeHasLostRestartsWithAnEvent(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web", nil)
		c.after(5 * time.Second)

		if err := c.rt.Remove(c.Context(), c.mainID("web")); err != nil {
			t.Fatal(err)
		}

		c.after(5 * time.Second)

		if got := c.events("web"); !strings.Contains(got, "restarting main: the container runtime has lost it") {
			t.Errorf("got the events\n%s\nwant one about the lost container", got)
		}

		if got := c.containers(); got != "main.0=running" || !c.get("web").Status.Ready {
			t.Errorf("the node has %q, want a ready container with the same ID", got)
		}
	})
}
