//go:build linux

package network

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
)

// readSandboxSysctl returns the words of a parameter of a sandbox.
func readSandboxSysctl(t *testing.T, s Sandbox, name string) (value string) {
	t.Helper()

	must(t, thread.Run(func() error {
		for _, path := range []string{s.Net, s.IPC} {
			ns, err := netns.GetFromPath(path)
			if err != nil {
				return err
			}
			defer ns.Close()

			if err := unix.Setns(int(ns), 0); err != nil {
				return err
			}
		}

		content, err := os.ReadFile("/proc/sys/" + strings.ReplaceAll(name, ".", "/"))
		value = strings.Join(strings.Fields(string(content)), " ")

		return err
	}))

	return value
}

func TestUserNamespaceLastsAsLongAsItsSandbox(t *testing.T) {
	all := nodes(t, 2)
	n := all[0]

	setUp := func(n *node, uid string, hasUsers bool) Sandbox {
		t.Helper()

		s, err := n.Setup(t.Context(), uid, SandboxSpec{Hostname: uid, UserNamespace: hasUsers})
		must(t, err)

		return s
	}

	setUp(n, "older", false)

	first := setUp(n, "a", true)
	if other := setUp(all[1], "a", true); first.IDs == 0 || other.IDs == first.IDs {
		t.Errorf("pods on two nodes of a machine have the IDs %d and %d, want a range for each", first.IDs, other.IDs)
	}

	must(t, n.Network.Close())
	n.open(t)

	if again := setUp(n, "a", false); again.IDs != first.IDs || again.User != first.User || again.Fresh {
		t.Errorf("after a restart the sandbox is %+v, want %+v", again, first)
	}

	if older := setUp(n, "older", true); older.User != "" || older.Fresh {
		t.Errorf("a sandbox without a user namespace has become %+v", older)
	}

	must(t, n.Teardown(t.Context(), "a"))

	if _, err := os.Stat(fmt.Sprint(userns.MachineAllocator, "/", first.IDs)); err == nil {
		t.Error("the range is still reserved after the end of its pod")
	}
}

func TestSysctlsInUserNamespace(t *testing.T) {
	n := nodes(t, 1)[0]

	want := map[string]string{"kernel.shmmni": "77", "fs.mqueue.msg_max": "33", "net.ipv4.tcp_fin_timeout": "11"}

	s, err := n.Setup(t.Context(), "a", SandboxSpec{Hostname: "a", Sysctls: want, UserNamespace: true})
	must(t, err)

	want[pingGroups] = fmt.Sprint(s.IDs, s.IDs+userns.Size-1)

	for name, value := range want {
		if got := readSandboxSysctl(t, s, name); got != value {
			t.Errorf("%s is %s, want %s", name, got, value)
		}
	}

	declared := map[string]string{pingGroups: "100 200"}

	s, err = n.Setup(t.Context(), "b", SandboxSpec{Hostname: "b", Sysctls: declared, UserNamespace: true})
	must(t, err)

	if got, want := readSandboxSysctl(t, s, pingGroups), fmt.Sprint(s.IDs+100, s.IDs+200); got != want {
		t.Errorf("the groups of the node that may ping are %s, want %s", got, want)
	}
}
