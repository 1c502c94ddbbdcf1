package api

import (
	"strings"
	"testing"
)

func TestDNSUpstreamsAreValidated(t *testing.T) {
	for _, tc := range []struct{ domain, servers, want string }{
		{"corp.example", "10.0.0.2 [fd00::2]:5353 fd00::3", ""},
		{"consul", "127.0.0.1:8600", ""},
		{"10.in-addr.arpa", "10.0.0.2", ""},
		{".", "10.0.0.2", ""},
		{"", "10.0.0.2", "is not a domain"},
		{"*.corp.example", "10.0.0.2", "is not a domain"},
		{"cluster.local", "10.0.0.2", "the cluster itself"},
		{"svc.cluster.local", "10.0.0.2", "the cluster itself"},
		{"corp.example", "", "between 1 and 3"},
		{"corp.example", "10.0.0.2 ns.corp.example", `dns["corp.example"][1]`},
		{"corp.example", "10.0.0.2:0", `dns["corp.example"][0]`},
	} {
		t.Run(tc.domain+"="+tc.servers, func(t *testing.T) {
			err := NetworkSpec{DNS: map[string][]string{tc.domain: strings.Fields(tc.servers)}}.Validate()
			checkError(t, err, tc.want)
		})
	}
}
