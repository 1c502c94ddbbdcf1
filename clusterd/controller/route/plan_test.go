package route

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestPlan starts each case with a certificate from ACME that is due in 60 days.
func TestPlan(t *testing.T) {
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

	type change func(*state)

	failed := func(s *state) {
		s.Route.Status.Issuance = &api.Issuance{Failures: 1, RetryAt: start.Add(61 * day), Account: s.hashSettings()}
	}
	passive := func(s *state) { s.IsPassive = true }
	retried := func(s *state) { s.Route.Status.Intent.Retry = start }
	reissue := func(s *state) { s.Route.Status.Intent.Reissue = start }
	reissued := func(s *state) { s.Route.Status.ObservedReissue = start }
	limited := func(s *state) { s.Record.LimitedUntil = start.Add(62 * day) }
	paused := func(s *state) { s.PausedUntil = start.Add(61 * day) }
	retriedByRoute := func(s *state) { s.Retry = start }
	newEmail := func(s *state) { s.ACME.Email = "new@example.com" }
	newDNSSecret := func(s *state) { s.DNSSecrets = []string{"2"} }
	partial := func(s *state) {
		s.Route.Effective.Hosts = []string{"shop.test", "dead.test"}
		s.Record.Certificate.Missing = []string{"dead.test"}
	}
	wildcardWithoutZone := func(s *state) {
		s.Route.Effective = api.RouteSpec{Hosts: []string{"*.shop.test"}, TLS: &api.RouteTLS{Issuer: api.IssuerACME}}
	}
	noAccount := func(s *state) {
		s.ACME = nil
		s.Record = routecert.Record{}
	}
	ownIssuer := func(s *state) { s.Route.Effective.TLS = &api.RouteTLS{Issuer: api.IssuerCluster} }

	for name, c := range map[string]struct {
		changes    []change
		at, wakeAt time.Duration
		want       step
	}{
		"valid":                           {nil, 0, checkInterval, ""},
		"renewal information is old":      {nil, day, 0, stepCheck},
		"due":                             {nil, 60 * day, 0, stepOrder},
		"passive":                         {[]change{passive}, day, 60 * day, ""},
		"passive and due":                 {[]change{passive}, 60 * day, 0, ""},
		"expired":                         {nil, 100 * day, 0, stepOrder},
		"in the backoff":                  {[]change{failed}, 60 * day, 61 * day, ""},
		"after the backoff":               {[]change{failed}, 61 * day, 0, stepOrder},
		"retry ends the backoff":          {[]change{failed, retried}, 60 * day, 0, stepOrder},
		"new settings end the backoff":    {[]change{failed, newEmail}, 60 * day, 0, stepOrder},
		"retry respects a rate limit":     {[]change{failed, limited, retried}, 60 * day, 62 * day, ""},
		"new DNS secret ends the backoff": {[]change{failed, newDNSSecret}, 60 * day, 0, stepOrder},
		"paused and due":                  {[]change{paused}, 60 * day, 61 * day, ""},
		"retry for a domain":              {[]change{failed, retriedByRoute}, 60 * day, 0, stepOrder},
		"partial":                         {[]change{partial}, 0, 0, stepOrder},
		"partial in the backoff":          {[]change{partial, failed}, 59 * day, 61 * day, ""},
		"partial without the account":     {[]change{partial, noAccount}, day, 60 * day, ""},
		"zone removed":                    {[]change{wildcardWithoutZone}, 60 * day, 0, ""},
		"account removed":                 {[]change{noAccount}, day, 60 * day, ""},
		"account removed and due":         {[]change{noAccount}, 60 * day, 0, stepSign},
		"cluster valid":                   {[]change{ownIssuer}, day, 60 * day, ""},
		"reissue":                         {[]change{reissue}, 0, 0, stepOrder},
		"reissue in the backoff":          {[]change{reissue, failed}, 59 * day, 61 * day, ""},
		"backoff of a wrong clock":        {[]change{reissue, failed}, 0, 0, stepOrder},
		"reissued":                        {[]change{reissue, reissued}, 0, checkInterval, ""},
		"reissue without the account":     {[]change{reissue, noAccount}, day, 0, stepSign},
		"reissue by the cluster":          {[]change{reissue, ownIssuer}, day, 0, stepSign},
		"cluster due":                     {[]change{ownIssuer}, 60 * day, 0, stepSign},
	} {
		t.Run(name, func(t *testing.T) {
			current := &api.Certificate{
				Issuer:   api.IssuerACME,
				Hosts:    []string{"shop.test"},
				RenewAt:  start.Add(60 * day),
				NotAfter: start.Add(90 * day),
			}

			s := state{
				Route: &api.Route{
					Effective: api.RouteSpec{Hosts: current.Hosts},
					Status:    api.RouteStatus{Certificate: current},
				},
				ACME:   &api.ACME{},
				Record: routecert.Record{Certificate: current, CheckAt: start.Add(checkInterval)},
			}
			for _, change := range c.changes {
				change(&s)
			}

			p := computePlan(s, start.Add(c.at))
			if p.step != c.want || max(0, p.wakeAt.Sub(start)) != c.wakeAt || p.certificate != current {
				t.Errorf("plan is %+v, want step %q, a wake-up after %s and the same certificate", p, c.want, c.wakeAt)
			}
		})
	}
}

func TestTemporaryCertificateOnlyFillsAGap(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	newState := func() state {
		return state{Route: &api.Route{Effective: api.RouteSpec{Hosts: []string{"shop.test"}}}, ACME: &api.ACME{}}
	}

	id := newState().computeID()
	temporary := &api.Certificate{ID: id, Temporary: true, NotAfter: now.Add(day)}
	trusted := &api.Certificate{ID: "other hosts", Issuer: api.IssuerACME, NotAfter: now.Add(day)}

	for name, c := range map[string]struct {
		served, stored *api.Certificate
		want           step
	}{
		"new route":        {nil, nil, stepSignTemporary},
		"has it":           {temporary, temporary, stepOrder},
		"it has expired":   {&api.Certificate{ID: id, Temporary: true, NotAfter: now}, nil, stepSignTemporary},
		"other hosts":      {&api.Certificate{Temporary: true, NotAfter: now.Add(day)}, nil, stepSignTemporary},
		"has a trusted":    {trusted, nil, stepOrder},
		"one is left over": {trusted, temporary, stepOrder},
	} {
		s := newState()
		s.Route.Status.Certificate = c.served
		s.Record.Certificate = c.stored

		if p := computePlan(s, now); p.step != c.want || p.certificate != c.served || p.issuance == nil {
			t.Errorf("%s: plan is %+v, want step %q, the same certificate and an issuance", name, p, c.want)
		}
	}
}

func TestBackoffStaysBelowFiveFailuresPerHour(t *testing.T) {
	var fifth time.Duration
	for failures := 1; failures < 5; failures++ {
		fifth += computeBackoff(failures)
	}

	if longest := computeBackoff(1000); fifth < time.Hour || longest != day {
		t.Errorf("the fifth attempt is after %s and the longest backoff is %s, want at least 1h and a day",
			fifth, longest)
	}
}

func TestBackoffEndsBeforeTheCertificateExpires(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

	for name, c := range map[string]struct{ renewal, expiry, want time.Duration }{
		"far from the expiry":     {0, 30 * day, day},
		"a week before it":        {-23 * day, 7*day + time.Hour, time.Hour},
		"lifetime of two minutes": {0, 40 * time.Second, 20 * time.Second},
		"in the last week":        {-29 * day, day, 256 * time.Minute},
	} {
		served := &api.Certificate{RenewAt: now.Add(c.renewal), NotAfter: now.Add(c.expiry)}
		if got := computeRetryTime(served, 9, now).Sub(now); got != c.want {
			t.Errorf("%s: the next order is after %s, want %s", name, got, c.want)
		}
	}
}
