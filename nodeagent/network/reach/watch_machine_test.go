//go:build linux

package reach

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	testkit.Main(m)
}

func TestSocketsAreOpenOnDemand(t *testing.T) {
	pod := networktest.New(t, 1)[0]

	var watcher Watcher
	defer watcher.Close()

	err := watcher.AddPod(Pod{
		UID:           "pod",
		Net:           fmt.Sprint("/proc/self/fd/", pod.FD()),
		Link:          "eth0",
		ListListeners: func() []netip.AddrPort { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}

	w := watcher.find("pod")
	now := time.Now()

	// expect reads the pod after a while. It counts only sockets that have a link.
	expect := func(what string, after time.Duration, sockets, failures int) {
		t.Helper()

		now = now.Add(after)
		if got, _ := w.read(now, false); len(got) != failures {
			t.Fatalf("%s: got the failures %v, want %d", what, got, failures)
		}

		testkit.Eventually(t, fmt.Sprint(what, " has ", sockets, " sockets"), func() bool {
			return len(strings.Fields(pod.Shell(t, `awk 'NR > 1 && $5 > 0 { print $1 }' /proc/net/packet`))) == sockets
		})
	}

	fail := func() {
		if _, err := pod.Dial("tcp", "127.0.0.1:9", testkit.Timeout); err == nil {
			t.Fatal("port 9 is open")
		}
	}

	expect("a pod without containers", 0, 0, 0)

	if err := w.recordStart(now); err != nil {
		t.Fatal(err)
	}

	expect("a young pod", youth-time.Second, 2, 0)
	pod.Shell(t, "ip link delete eth0 && ip link add eth0 up type veth peer name other")
	expect("a young pod with a new link", 0, 2, 0)
	expect("an old pod", time.Second, 0, 0)

	fail()
	expect("an old pod that has failed", 0, 2, 0)
	expect("a pod that has failed lately", memory-time.Second, 2, 0)
	expect("a pod that has recovered", time.Second, 0, 0)

	// After an exit, a failure is remembered for longer, and only the sockets can see it end.
	w.mu.Lock()
	w.history.ensure(target{address: netip.MustParseAddrPort("192.0.2.9:9")}).fail("refused", now)
	w.mu.Unlock()
	w.read(now, true)

	expect("a pod with a reported failure", memoryAfterExit, 2, 1)
	expect("a pod whose failure has expired", time.Second, 0, 0)
}
