//go:build linux

package runtimetest

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// kernelParts need real containers.
var kernelParts = []part{
	{"Sidecars", (*suite).sidecars},
	{"SandboxLost", (*suite).sandboxLost},
	{"HostNetwork", (*suite).hostNetwork},
	{"Sysctls", (*suite).sysctls},
	{"UserNamespaces", (*suite).userNamespaces},
	{"NodeSettings", (*suite).nodeSettings},
	{"NestedMounts", (*suite).nestedMounts},
	{"NodeDevices", (*suite).nodeDevices},
	{"MountOwners", (*suite).mountOwners},
	{"CopyFiles", (*suite).copiesFiles},
	{"FilesInMemory", (*suite).filesInMemory},
	{"Ulimits", (*suite).ulimits},
	{"InitProcess", (*suite).initProcess},
	{"WorkingDir", (*suite).workingDir},
	{"WorkingDirIsAFile", (*suite).workingDirIsAFile},
	{"ExecLeavesNoProcesses", (*suite).execLeavesNoProcesses},
	{"ExecKeepsBackground", (*suite).execKeepsBackground},
	{"DebugContainerSeesItsTarget", (*suite).debugContainerSeesItsTarget},
	{"DebugContainerLeavesNoProcesses", (*suite).debugContainerLeavesNoProcesses},
}

// sidecars requires that the containers of a pod share their network, IPC and UTS namespaces, but not their
// processes. They keep running when the first one is removed.
func (s *suite) sidecars() {
	first := s.container("forever")
	firstPID := s.start(s.create(first)).PID

	second := s.sibling(first, "second", "hostname", "env=HOSTNAME", "print=done", "forever")
	secondPID := s.start(s.create(second)).PID
	s.printed(second, "done")

	if got, want := s.log(second), strings.Repeat("stdout: "+first.Pod+"\n", 2)+"stdout: done\n"; got != want {
		s.Errorf("got %q, want the host name twice: %q", got, want)
	}

	s.wantSharedNamespaces(firstPID, secondPID)

	if !s.isSameNamespace(namespacePath(secondPID, "net"), first.Sandbox.Net) {
		s.Error("the containers are not in the network namespace of their sandbox")
	}

	s.remove(first.ID)
	s.wantRunning(second.ID, secondPID)

	late := s.sibling(first, "late", "forever")
	s.wantSharedNamespaces(secondPID, s.start(s.create(late)).PID)
}

// sandboxLost kills what holds the namespaces of a pod beside its container, such as a pause process. The next
// container must join the first one anyway, or the runtime must report the loss.
func (s *suite) sandboxLost() {
	first := s.container("forever")
	pid := s.start(s.create(first)).PID

	if s.isSameNamespace(namespacePath(pid, "ipc"), "/proc/self/ns/ipc") {
		s.Fatal("the container has the IPC namespace of the node")
	}

	testkit.Eventually(s.T, "only the container is left in its IPC namespace", func() bool {
		members := s.listInNamespace("ipc", pid)
		for _, process := range members {
			if process.PID != pid {
				s.kill(process.PID)
			}
		}

		return len(members) == 1
	})

	second := s.sibling(first, "second", "forever")
	isLost := false

	testkit.EventuallyNoError(s.T, "the next container starts, or the sandbox is lost", func() error {
		err := s.tryStart(second)

		isLost = errors.Is(err, runtime.ErrSandboxLost)
		if isLost {
			return nil
		}

		return err
	})

	if isLost {
		s.remove(first.ID, second.ID)
		s.removePod(first.Pod)

		pid = s.start(s.create(first)).PID
		s.start(s.create(second))
	}

	s.wantSharedNamespaces(pid, s.status(second.ID).PID)
}

// hostNetwork requires that a pod with the network of its node shares nothing else with it.
func (s *suite) hostNetwork() {
	const network = "/proc/self/ns/net"

	c := s.containerIn(SandboxSpec{HostNetwork: network}, "hostname", "print=done", "forever")
	pid := s.start(s.create(c)).PID
	s.printed(c, "done")

	if !s.isSameNamespace(namespacePath(pid, "net"), network) {
		s.Error("the container is not in the network namespace of the node")
	}

	for _, kind := range []string{"ipc", "pid"} {
		if s.isSameNamespace(namespacePath(pid, kind), "/proc/self/ns/"+kind) {
			s.Errorf("the container has the %s namespace of the node", kind)
		}
	}

	if got, want := s.log(c), "stdout: "+c.Pod+"\nstdout: done\n"; got != want {
		s.Errorf("got %q, want the host name of the pod: %q", got, want)
	}
}

// sysctls requires that containers have the parameters of their network and IPC namespaces.
func (s *suite) sysctls() {
	const ofIPC, ofNetwork = "kernel.msgmax", "net.ipv4.tcp_keepalive_time"

	spec := SandboxSpec{Sysctls: map[string]string{ofIPC: "4321", ofNetwork: "1234"}}
	c := s.containerIn(spec, "file="+sysctlPath(ofIPC), "file="+sysctlPath(ofNetwork))

	if got, want := s.stdout(c), "4321\n1234\n"; got != want {
		s.Errorf("got %q, want %q", got, want)
	}
}

// wantSharedNamespaces checks that two processes are different containers of one pod.
func (s *suite) wantSharedNamespaces(a, b int) {
	s.Helper()

	for kind, want := range map[string]bool{"net": true, "ipc": true, "uts": true, "pid": false, "mnt": false} {
		if got := s.isSameNamespace(namespacePath(a, kind), namespacePath(b, kind)); got != want {
			s.Errorf("the containers share their %s namespace: got %t, want %t", kind, got, want)
		}
	}
}

func namespacePath(pid int, kind string) string { return fmt.Sprintf("/proc/%d/ns/%s", pid, kind) }

func (s *suite) isSameNamespace(a, b string) bool {
	s.Helper()

	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)

	if err := errors.Join(firstErr, secondErr); err != nil {
		s.Fatal(err)
	}

	return os.SameFile(first, second)
}

// stdout is like output, for a container that prints only to its standard output.
func (s *suite) stdout(c runtime.Container) string {
	s.Helper()

	return strings.ReplaceAll(s.output(c), "stdout: ", "")
}

// tryStart creates and starts a container.
func (s *suite) tryStart(c runtime.Container) error {
	s.created = append(s.created, c.ID)
	if err := s.Runtime.Create(s.Context(), c); err != nil {
		return err
	}

	_, err := s.Runtime.Start(s.Context(), c.ID)

	return err
}

// startLikeAgent repeats tryStart until it succeeds, or returns runtime.ErrCannotStart. A runtime does not know
// the cause if the kernel kills a process between two steps of its start.
func (s *suite) startLikeAgent(c runtime.Container) (err error) {
	s.Helper()

	testkit.EventuallyNoError(s.T, c.ID+" starts, or cannot start", func() error {
		if err = s.tryStart(c); errors.Is(err, runtime.ErrCannotStart) {
			return nil
		}

		return err
	})

	return err
}
