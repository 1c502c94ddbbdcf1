//go:build linux

package conntable

import (
	"net/netip"
	"slices"
	"testing"
)

func TestLargestOwnerIsNamed(t *testing.T) {
	crawler := netip.MustParseAddr("10.244.1.2")
	web := netip.MustParseAddr("10.244.1.3")
	stranger := netip.MustParseAddr("192.0.2.1")
	pods := map[netip.Addr]string{crawler: "tools/crawler-1", web: "shop/web-1"}

	repeat := func(n int, client, server netip.Addr) []Connection {
		return slices.Repeat([]Connection{{Client: client, Server: server}}, n)
	}

	const nobody = "No pod with an address of its own has many of them. "

	for name, c := range map[string]struct {
		sample []Connection
		want   string
	}{
		"client of a neighbour": {
			slices.Concat(repeat(9, crawler, web), repeat(1, stranger, web)),
			"About 90% of them come from pod tools/crawler-1. ",
		},
		"server of strangers": {
			slices.Concat(repeat(1, crawler, web), repeat(3, stranger, web)),
			"About 75% of them go to pod shop/web-1. ",
		},
		"another program": {slices.Concat(repeat(1, crawler, web), repeat(99, stranger, stranger)), nobody},
		"empty table":     {nil, nobody},
	} {
		if got := describeLargestOwner(c.sample, pods); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
