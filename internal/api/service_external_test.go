package api

import (
	"strings"
	"testing"
)

func TestParseAddressRange(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.5":          "10.0.0.5 10.0.0.5",
		"10.0.0.5-10.0.1.2": "10.0.0.5 10.0.1.2",
		"10.0.0.16/28":      "10.0.0.16 10.0.0.31",
		"fd00::/119":        "fd00:: fd00::1ff",
		"":                  "",
		"10.0.0.5-9":        "",
		"10.0.0.9-10.0.0.5": "",
		"10.0.0.5-fd00::1":  "",
		"10.0.0.5/24":       "",
		"0.0.0.0/0":         "",
		"127.0.0.1":         "",
		"169.254.1.1":       "",
		"224.0.0.1":         "",
		"::ffff:10.0.0.1":   "",
		"fd00::1%eth0":      "",
	} {
		t.Run(text, func(t *testing.T) {
			got := "" // stands for an error

			r, err := ParseAddressRange(text)
			if err == nil {
				got = r.First.String() + " " + r.Last.String()
			}

			if got != want {
				t.Errorf("got %q (%v), want %q", got, err, want)
			}
		})
	}
}

func TestNetworkAddressErrors(t *testing.T) {
	err := Networks.Check(&Network{
		Meta: Meta{Name: "other"},
		Spec: NetworkSpec{
			Addresses: []string{"10.0.0.5", "x"},
			NodePorts: &NodePortSettings{Allow: []string{"22", "9-8", "65536"}, Addresses: []string{"eth0"}},
			Edge: &Edge{
				ExternalSpec: ExternalSpec{External: new(false), ExternalIP: "fd00::1", ExternalIPv6: "10.0.0.5"},
			},
		},
	})
	for _, path := range []string{
		"meta.name", "spec.addresses[1]", "allow[0]", "allow[1]", "allow[2]", "node_ports.addresses[0]",
		"edge.external", "edge.external_ip", "edge.external_ipv6",
	} {
		if err == nil || !strings.Contains(err.Error(), path+":") {
			t.Errorf("no error at %s: %v", path, err)
		}
	}
}

func FuzzParseAddressRange(f *testing.F) {
	f.Add("10.0.0.5-10.0.0.9")
	f.Add("fd00::/64")
	f.Fuzz(func(t *testing.T, text string) {
		r, err := ParseAddressRange(text)
		if err != nil {
			return
		}

		again, err := ParseAddressRange(r.First.String() + "-" + r.Last.String())
		if err != nil || again != r || !r.Contains(r.Last) || r.Contains(r.Last.Next()) {
			t.Errorf("%q after formatting and parsing: got %v, %v, want %v with both ends", text, again, err, r)
		}
	})
}
