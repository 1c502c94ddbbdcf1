package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRouteSaysWhetherItsCertificateIsValid(t *testing.T) {
	now := time.Date(2030, 1, 2, 0, 0, 0, 0, time.UTC)
	valid := api.Certificate{NotAfter: now.Add(time.Hour)}
	expired := api.Certificate{NotAfter: now.Add(-time.Hour)}
	partial := api.Certificate{NotAfter: valid.NotAfter, Missing: []string{"old.test"}}
	own := api.Certificate{NotAfter: valid.NotAfter, Issuer: api.IssuerSecret}
	temporary := api.Certificate{NotAfter: valid.NotAfter, Issuer: api.IssuerCluster, Temporary: true}
	failed := &api.Issuance{Reason: api.ReasonDNSUpdateFailed}

	for name, c := range map[string]struct {
		certificate api.Certificate
		issuance    *api.Issuance
		want        string
	}{
		"valid":                  {valid, nil, "is valid until 2030-01-02"},
		"valid after a failure":  {valid, failed, "which is valid until 2030-01-02T01:00:00Z"},
		"expired":                {expired, failed, "which expired at 2030-01-01T23:00:00Z"},
		"expired, and no leader": {expired, nil, "expired at 2030-01-01T23:00:00Z"},
		"from a secret":          {own, nil, "needs renewal: it is valid until 2030-01-02T01:00:00Z"},
		"temporary":              {temporary, failed, "a temporary certificate, which browsers do not trust"},
		"partial":                {partial, failed, "a certificate without old.test, which is valid until"},
	} {
		route := &api.Route{
			Effective: api.RouteSpec{Hosts: []string{"shop.test", "old.test"}},
			Status:    api.RouteStatus{Certificate: &c.certificate, Issuance: c.issuance},
		}

		x := newCluster(now, route).Explain(route, newInquiry())
		if !strings.Contains(x.Summary, c.want) {
			t.Errorf("%s: got %q, want %q", name, x.Summary, c.want)
		}
	}
}

func TestTemporaryCertificateIsNotHealthy(t *testing.T) {
	now := time.Date(2030, 1, 2, 0, 0, 0, 0, time.UTC)

	for _, reason := range []api.Reason{
		api.ReasonIssuing, api.ReasonChallengeRedirected, api.ReasonHostPaused, api.ReasonCAAForbids,
		api.ReasonOrderRefused, api.ReasonCertificatesReserved,
	} {
		route := &api.Route{
			Effective: api.RouteSpec{Hosts: []string{"shop.test"}},
			Status: api.RouteStatus{
				Certificate: &api.Certificate{NotAfter: now.Add(time.Hour), Temporary: true},
				Issuance:    &api.Issuance{Reason: reason, Failures: 1},
			},
		}

		x := newCluster(now, route).Explain(route, newInquiry())
		if x.State == api.StateHealthy || (reason != api.ReasonIssuing && x.Causes[0].Fix == "") {
			t.Errorf("%s: got %+v, want a route that is not healthy, and a fix for each failure", reason, x)
		}

		if got := findProblem(now, route).Message; !strings.HasPrefix(got, "gets no certificate (") {
			t.Errorf("%s: the problem is %q, want that it gets no certificate", reason, got)
		}
	}
}
