package client

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestHasLog checks that the log of a lost pod is read if the pod has started, because its node may be
// back.
func TestHasLog(t *testing.T) {
	for name, tc := range map[string]struct {
		status api.PodStatus
		want   bool
	}{
		"lost after its start":  {api.PodStatus{Phase: api.PhaseLost, StartedAt: time.Unix(1, 0)}, true},
		"lost before its start": {api.PodStatus{Phase: api.PhaseLost}, false},
		"starting":              {api.PodStatus{Phase: api.PhaseStarting}, false},
		"failed":                {api.PodStatus{Phase: api.PhaseFailed}, true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := HasLog(&api.Pod{Status: tc.status}); got != tc.want {
				t.Errorf("HasLog = %t, want %t", got, tc.want)
			}
		})
	}
}

// TestReadLogResumes checks that a line is read as a whole if the connection breaks in the middle of it.
func TestReadLogResumes(t *testing.T) {
	const first, second = "2026-01-02T03:04:05.000000001Z one\n", "2026-01-02T03:04:05.000000002Z two\n"
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch since := r.URL.Query().Get("since"); since {
		case "":
			fmt.Fprint(w, first+second[:len(second)-3])
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		case "2026-01-02T03:04:05.000000002Z":
			fmt.Fprint(w, second)
		default:
			t.Errorf("the log is resumed at %s, want the time after the first line", since)
		}
	}))
	defer s.Close()

	roots := x509.NewCertPool()
	roots.AddCert(s.Certificate())

	c, err := New(Config{Addresses: []string{s.URL}, TLS: &tls.Config{RootCAs: roots}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	var got []string
	query := url.Values{}

	read := func() error {
		_, err := c.ReadLog(t.Context(), "shop", "web-1", query, func(line LogLine) error {
			got = append(got, line.Text)
			ResumeLog(query, line.At)

			return nil
		})

		return err
	}

	if err := read(); !api.Is(err, api.Unready) {
		t.Fatalf("after the connection broke: got %v, want api.Unready", err)
	}

	if err := read(); err != nil || !slices.Equal(got, []string{"one", "two"}) {
		t.Errorf("got the lines %q (%v), want one and two", got, err)
	}
}
