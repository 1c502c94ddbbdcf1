package server

import (
	"net"
	"slices"
	"testing"
)

func TestAddresses(t *testing.T) {
	for in, want := range map[string]string{
		"": ":7443", "10.0.0.1": "10.0.0.1:7443", "10.0.0.1:": "10.0.0.1:7443", ":1": ":1",
		"api.example": "api.example:7443", "::1": "[::1]:7443", "[::1]:5": "[::1]:5",
	} {
		t.Run("listen "+in, func(t *testing.T) {
			if got, err := hostPort("--listen", in, DefaultPort); err != nil || got != want {
				t.Errorf("hostPort of %q: got %q (%v), want %q", in, got, err, want)
			}
		})
	}

	bound := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 7443}
	for advertise, want := range map[string]string{
		"": "10.0.0.1:7443", "api.example": "api.example:7443", "api.example:443": "api.example:443",
	} {
		t.Run("advertise "+advertise, func(t *testing.T) {
			c := Config{Name: "s1", Advertise: advertise}
			addr, host, err := c.getAdvertised(bound.String())
			if err != nil || addr != want {
				t.Errorf("getAdvertised with %q: got %q (%v), want %q", advertise, addr, err, want)
			}

			hosts := c.getCertificateHosts(host)
			if !slices.Contains(hosts, host) || !slices.Contains(hosts, "127.0.0.1") ||
				!slices.Contains(hosts, "localhost") {
				t.Errorf("the certificate has the hosts %v, want %s and loopback", hosts, host)
			}
		})
	}

	addr, host, err := (Config{}).getAdvertised((&net.TCPAddr{IP: net.IPv4zero, Port: 7443}).String())
	if err == nil && (net.ParseIP(host).IsLoopback() || net.ParseIP(host).IsUnspecified()) {
		t.Errorf("getAdvertised of a listener on all addresses: got %s, want one that others can reach", addr)
	}
}
