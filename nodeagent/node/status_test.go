//go:build linux

package node

import (
	"net"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestExternalAddressesAreNotOtherAddresses(t *testing.T) {
	var all []net.Addr
	for _, text := range []string{
		"127.0.0.1", "10.0.0.1", "10.0.0.100", "10.0.1.1", "fe80::1", "fd00::1", "fd00::100",
	} {
		all = append(all, &net.IPNet{IP: net.ParseIP(text)})
	}

	got := selectOtherAddresses(all, api.NodeStatus{
		Address:           "10.0.0.1",
		ExternalAddresses: []string{"10.0.0.100", "fd00::100"},
	})
	if want := []string{"10.0.1.1", "fd00::1"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
