package probe

import (
	"net"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestQueueAdvancesOnlyWithNewClients(t *testing.T) {
	testkit.Require(t, testkit.Linux)

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	keep := func(c net.Conn, err error) net.Conn {
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { c.Close() })

		return c
	}
	connect := func() net.Conn { return keep(net.Dial("tcp", l.Addr().String())) }

	var previous Queue

	expect := func(step string, state Queue, wantAdvanced bool) {
		t.Helper()

		// The kernel's list can skip a socket while other programs close theirs.
		var q Queue
		testkit.Eventually(t, step, func() bool {
			sockets, err := querySockets(0, stateListen, stateEstablished)
			if err != nil {
				t.Fatal(err)
			}

			q = findQueue(sockets, portOf(l))

			return q.HasBacklog == state.HasBacklog && len(q.Accepted) == len(state.Accepted)
		})

		if got := q.HasAdvancedSince(previous); got != wantAdvanced {
			t.Errorf("%s: advanced = %t, want %t", step, got, wantAdvanced)
		}

		previous = q
	}

	connect()
	keep(l.Accept())
	expect("a worker is slow, and nobody waits", Queue{Accepted: make([]uint32, 1)}, false)

	check := connect()
	connect()
	connect()
	expect("the worker hangs", Queue{HasBacklog: true, Accepted: make([]uint32, 1)}, false)

	check.Close()
	keep(l.Accept())
	expect("a worker takes an abandoned check", Queue{HasBacklog: true, Accepted: make([]uint32, 1)}, false)

	keep(l.Accept())
	expect("a worker takes a client", Queue{HasBacklog: true, Accepted: make([]uint32, 2)}, true)
}
