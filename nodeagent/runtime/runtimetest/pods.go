package runtimetest

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// SandboxSpec declares the sandbox of a pod in a test.
type SandboxSpec struct {
	HasUsers    bool              // it has a user namespace, which excludes the other fields
	HostNetwork string            // path of the node's network namespace; empty: it has its own
	Sysctls     map[string]string // of its network and IPC namespaces
}

// describe returns the sandbox without its namespaces.
func (spec SandboxSpec) describe(pod string) runtime.Sandbox {
	return runtime.Sandbox{
		Name:        pod,
		Hostname:    pod,
		IP:          "192.0.2.1",
		HostNetwork: spec.HostNetwork != "",
		Sysctls:     spec.Sysctls,
	}
}

var serial atomic.Int64

// container returns the toolbox container of a new pod. It has a user namespace if the runtime supports that.
func (s *suite) container(script ...string) runtime.Container {
	return s.containerIn(SandboxSpec{HasUsers: !s.lacks(runtime.UserNamespaces)}, script...)
}

// containerIn returns the toolbox container of a new pod with a sandbox.
func (s *suite) containerIn(spec SandboxSpec, script ...string) runtime.Container {
	pod := fmt.Sprintf("pod-%d", serial.Add(1))
	s.pods = append(s.pods, pod)

	sandbox := spec.describe(pod)
	if s.SandboxDir != "" {
		sandbox = NewSandbox(s.T, s.SandboxDir, pod, spec)
	}

	return s.sibling(runtime.Container{Pod: pod, Sandbox: sandbox}, "main", script...)
}

// sibling returns another toolbox container of the same pod.
func (s *suite) sibling(of runtime.Container, name string, script ...string) runtime.Container {
	return runtime.Container{
		ID:      of.Pod + "-" + name,
		Pod:     of.Pod,
		Sandbox: of.Sandbox,
		Image:   s.Image,
		Args:    script,
		Labels:  map[string]string{"part": s.Name()},
		Env:     []string{"GREETING=hello there"},
		LogPath: filepath.Join(s.TempDir(), name+".log"),
	}
}

// remove removes containers. It also works after the test has ended.
func (s *suite) remove(ids ...string) {
	s.Helper()

	for _, id := range ids {
		ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
		if err := s.Runtime.Remove(ctx, id); err != nil {
			s.Error(err)
		}

		cancel()
	}
}

// removePod removes a pod whose containers are gone. It retries, like the agent.
func (s *suite) removePod(pod string) {
	s.Helper()

	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()

	testkit.EventuallyNoError(s.T, pod+" is removed", func() error { return s.Runtime.RemovePod(ctx, pod) })
}

func (s *suite) listPods() []string {
	s.Helper()

	pods, err := s.Runtime.Pods(s.Context())
	if err != nil {
		s.Fatal(err)
	}

	return pods
}

// podLife requires that a pod is listed until it is removed, that its removal leaves other pods alone, and that
// its UID can be used again.
func (s *suite) podLife() {
	neighbour := s.container("forever")
	pid := s.start(s.create(neighbour)).PID

	c := s.container("forever")
	c.PodMemoryLimit = 64 << 20 // needs something that outlives the containers

	for range 2 {
		s.start(s.create(c))
		s.remove(c.ID)

		if pods := s.listPods(); !slices.Contains(pods, c.Pod) {
			s.Errorf("without its containers: got the pods %v, want %s among them", pods, c.Pod)
		}

		s.removePod(c.Pod)

		if pods := s.listPods(); slices.Contains(pods, c.Pod) || !slices.Contains(pods, neighbour.Pod) {
			s.Errorf("after the removal of %s: got the pods %v, want only %s", c.Pod, pods, neighbour.Pod)
		}
	}

	if err := s.Runtime.RemovePod(s.Context(), c.Pod); err != nil {
		s.Errorf("a missing pod: got %v, want no error", err)
	}

	s.wantRunning(neighbour.ID, pid)
}

// describesItself requires that the runtime passes Verify, and reports its version and why it lacks capabilities.
func (s *suite) describesItself() {
	for range 2 {
		if err := s.Runtime.Verify(s.Context()); err != nil {
			s.Error(err)
		}
	}

	if s.info.Version == "" {
		s.Errorf("info = %+v, want a version", s.info)
	}

	known := slices.Concat(runtime.Capabilities, runtime.Guarantees)

	for capability, cause := range s.info.Lacks {
		if !slices.Contains(known, capability) || cause == "" {
			s.Errorf("it lacks %q because %q, want one of %v with a cause", capability, cause, known)
		}
	}
}

func (s *suite) lacks(capability runtime.Capability) bool {
	_, isLacking := s.info.Lacks[capability]
	return isLacking
}

// wantRefusal checks that a container is not created, because it needs a capability that the runtime lacks.
func (s *suite) wantRefusal(capability runtime.Capability, c runtime.Container) {
	s.Helper()
	s.Logf("the runtime lacks %s, so it must refuse the container: %s", capability, s.info.Lacks[capability])

	s.created = append(s.created, c.ID)

	err := s.Runtime.Create(s.Context(), c)
	if !errors.Is(err, runtime.ErrCannotStart) || !strings.Contains(err.Error(), string(capability)) {
		s.Errorf("got %v, want %v with the name %s", err, runtime.ErrCannotStart, capability)
	}

	_, err = s.Runtime.Status(s.Context(), c.ID)
	s.wantError("status of the refused container", err, runtime.ErrNotFound)
}
