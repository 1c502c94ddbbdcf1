//go:build linux

package network

import (
	"bytes"
	"maps"
	"net/netip"
	"os"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

func TestFrozenAddresses(t *testing.T) {
	const name = "node/network/addresses.json"

	frozen.Each(t, name, func(t *testing.T, a *frozen.Archive) {
		want := frozen.Decode[leases](t, name, a.Read(t, name))

		got, err := openLeases(a.Extract(t, name), t.TempDir(), netip.PrefixFrom(want.Last, 24))
		if err != nil {
			t.Fatal(err)
		}

		if len(got.Pods) == 0 || !maps.Equal(got.Pods, want.Pods) {
			t.Errorf("got the addresses %v, want %v", got.Pods, want.Pods)
		}
	})
}

func TestFrozenWireGuardKey(t *testing.T) {
	const name = "node/network/wireguard.key"

	frozen.Each(t, name, func(t *testing.T, a *frozen.Archive) {
		file := a.Extract(t, name)
		if _, err := wireguard.Open(file, ""); err != nil {
			t.Fatal(err)
		}

		if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, a.Read(t, name)) {
			t.Errorf("the key was replaced (error %v), want it kept", err)
		}
	})
}
