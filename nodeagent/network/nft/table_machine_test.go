//go:build linux

package nft

import (
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func TestNoPacketSlipsThroughReplace(t *testing.T) {
	var table *Table
	var socket net.PacketConn
	var tableErr, socketErr error

	machine := networktest.New(t, 1)[0]
	machine.Do(func() {
		table, tableErr = Open(IPv4.Table, "ours")
		socket, socketErr = net.ListenPacket("udp4", "127.0.0.1:0")
	})

	if err := errors.Join(tableErr, socketErr); err != nil {
		t.Fatal(err)
	}

	defer table.Close()
	defer socket.Close()

	replace := func() {
		err := table.Replace(func(l *Layout) {
			l.AddSet(nftables.Set{Name: "blocked", KeyType: IPv4.Address})
			output := l.AddFilterChain("output", nftables.ChainHookOutput, nftables.ChainPriorityFilter)
			l.AddRule(output, IPv4.Destination.Load(Reg(0)), l.InSet("blocked"), Verdict(expr.VerdictDrop))

			// The kernel puts later chains first. This one holds packets between the new and the old output.
			slow := l.AddFilterChain("slow", nftables.ChainHookOutput, nftables.ChainPriorityFilter)
			for range 100 {
				l.AddRule(slow, IPv4.Destination.Load(Reg(0)), l.InSet("blocked"))
			}
		}, Elements{"blocked": {{Key: []byte{127, 0, 0, 1}}}})
		if err != nil {
			t.Error(err)
		}
	}

	replace()

	var isDone atomic.Bool
	var passed int
	var wg sync.WaitGroup

	wg.Go(func() {
		for !isDone.Load() {
			if _, err := socket.WriteTo(nil, socket.LocalAddr()); err == nil {
				passed++
			}
		}
	})

	for range 100 {
		replace()
	}

	isDone.Store(true)
	wg.Wait()

	if passed > 0 {
		t.Errorf("%d packets passed a rule that drops them", passed)
	}

	if got := strings.TrimSpace(machine.Shell(t, "nft list tables")); got != "table ip ours" {
		t.Errorf("got tables %q, want only ours", got)
	}
}
