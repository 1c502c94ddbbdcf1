//go:build linux

package supervisor

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// An agent that starts before the machine has its address logs that once, and continues
// when the address is configured.
func TestWaitForAddressThatAppearsLate(t *testing.T) {
	machine := networktest.New(t, 1)[0]

	eth0, err := machine.Netlink(t).LinkByName("eth0")
	if err != nil {
		t.Fatal(err)
	}

	const late = "192.0.2.77"
	var log syncBuffer
	done := make(chan error, 1)
	go machine.Do(func() {
		done <- waitForAddress(t.Context(), late, time.Millisecond, hclog.New(&hclog.LoggerOptions{Output: &log}))
	})

	for !strings.Contains(log.String(), late) {
		select {
		case err := <-done:
			t.Fatalf("the address is not there, and the wait ended: %v", err)
		case <-time.After(time.Millisecond):
		}
	}

	address := &net.IPNet{IP: net.ParseIP(late), Mask: net.CIDRMask(24, 32)}
	if err := machine.Netlink(t).AddrAdd(eth0, &netlink.Addr{IPNet: address}); err != nil {
		t.Fatal(err)
	}

	if err := testkit.Receive(t, "the agent continues", done); err != nil {
		t.Error(err)
	}

	if n := strings.Count(log.String(), late); n != 1 {
		t.Errorf("logged %d times, want once:\n%s", n, log.String())
	}
}

func TestWaitForAddressEndsWithTheAgent(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if err := waitForAddress(ctx, "192.0.2.77", time.Hour, hclog.NewNullLogger()); !errors.Is(err, context.Canceled) {
		t.Errorf("error = %v, want %v", err, context.Canceled)
	}

	if err := waitForAddress(t.Context(), "127.0.0.1", time.Hour, hclog.NewNullLogger()); err != nil {
		t.Errorf("an address of this machine: %v", err)
	}
}

func TestChooseAddress(t *testing.T) {
	if _, err := chooseAddress("nowhere", "127.0.0.1:1"); err == nil || !strings.Contains(err.Error(), "IPv4") {
		t.Errorf("error for a name = %v, want that it must be an IPv4 address", err)
	}

	if got, err := chooseAddress("", "127.0.0.1:1"); err != nil || got != "127.0.0.1" {
		t.Errorf("detected address = %s, %v, want 127.0.0.1", got, err)
	}
}
