package client

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestStaleReadsPreferAMajority(t *testing.T) {
	for _, c := range []struct {
		name, current, want string
		wantStale           bool
	}{
		{name: "the last server has a majority", current: "s3", want: "s3"},
		{name: "no server has one", want: "s1", wantStale: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			consistent := InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch {
				case r.URL.Hostname() == c.current:
				case r.Header.Get(api.HeaderAllowStale) == "":
					w.WriteHeader(http.StatusForbidden)
				default:
					w.Header().Set(api.HeaderStale, `{"age_seconds":60}`)
				}

				fmt.Fprintf(w, "%q", r.URL.Hostname())
			}))
			if err := consistent.SetAddresses([]string{"https://s1", "https://s2", "https://s3"}); err != nil {
				t.Fatal(err)
			}

			var stale *api.Stale
			var got string

			lenient := consistent.WithStaleReads(func(s *api.Stale) { stale = s })

			err := lenient.Call(t.Context(), http.MethodGet, "/v1/me", nil, nil, &got)
			if err != nil || got != c.want || lenient.Address() != "https://"+c.want || (stale != nil) != c.wantStale {
				t.Errorf("got %s (%v) with the warning %v, want %s", got, err, stale, c.want)
			}

			if err := consistent.Call(
				t.Context(),
				http.MethodGet,
				"/v1/me",
				nil,
				nil,
				nil,
			); (err != nil) != c.wantStale {
				t.Errorf("the original client got %v, want an error: %t", err, c.wantStale)
			}
		})
	}
}

// TestStaleReadsKeepSSHServersApart checks the host names, by which http.Transport shares connections.
func TestStaleReadsKeepSSHServersApart(t *testing.T) {
	hosts := map[string]bool{}

	c := InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hosts[r.URL.Hostname()] = true

		w.Header().Set(api.HeaderStale, "{}")
	}))
	if err := c.SetAddresses([]string{"ssh://bastion/s1", "ssh://bastion/s2", "ssh://bastion/s3"}); err != nil {
		t.Fatal(err)
	}

	err := c.WithStaleReads(func(*api.Stale) {}).Call(t.Context(), http.MethodGet, "/v1/me", nil, nil, nil)
	if err != nil || len(hosts) != 3 {
		t.Errorf("got the hosts %v (%v), want one for each of 3 servers", hosts, err)
	}
}
