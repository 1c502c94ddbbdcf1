package route

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/publicsuffix"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
)

// All teams share the rate limits of the ACME authority. This file divides them, by the numbers of Let's Encrypt
// (https://letsencrypt.org/docs/rate-limits/). See also selectAccount.

const (
	rateLimited  = "a rate limit of the certificate authority is exceeded"
	ordersPaused = "the orders of domains are paused, because the certificate authority has asked to slow down"

	letsEncrypt = "https://acme-v02.api.letsencrypt.org/"
	// shareNamespace has the records that count certificates. No real namespace starts with a dot.
	shareNamespace = ".shares"
)

var (
	// orderRate limits the new orders for the routes of a tenant. The account gets 300 at once, and then one every 36
	// seconds.
	orderRate = ratelimit.Rate{Burst: 100, Interval: 3 * time.Minute}
	// shareRate limits the new certificates of previews and domains below one registered domain, such as example.com.
	// It is half of what the authority allows, which is 50 at once and 50 more in each week.
	shareRate = ratelimit.Rate{Burst: 25, Interval: 7 * 24 * time.Hour / 25}
)

var routesByRegisteredDomain = reconcile.NewIndex(api.Routes, func(r *api.Route) []string {
	return listRegisteredDomains(r.Effective.Hosts)
})

// findRegisteredDomain returns the part of a host that was bought from a registrar.
func findRegisteredDomain(host string) string {
	host = strings.TrimPrefix(host, "*.")
	if domain, err := publicsuffix.EffectiveTLDPlusOne(host); err == nil {
		return domain
	}

	return host
}

func listRegisteredDomains(hosts []string) (domains []string) {
	for _, host := range hosts {
		domains = append(domains, findRegisteredDomain(host))
	}

	slices.Sort(domains)

	return slices.Compact(domains)
}

// heldBackError says that the cluster itself delays an order.
type heldBackError struct {
	reason  api.Reason
	message string
	until   time.Time
}

func (e *heldBackError) Error() string { return e.message }

// admitOrder charges a new order to its limits, or returns a *heldBackError.
func (u *update) admitOrder(ctx context.Context) error {
	for _, domain := range u.listShares() {
		// The authority counts certificates and not orders, so a retry is free.
		if slices.Contains(u.Record.Charged, domain) {
			continue
		}

		// The count is stored, because it must outlast a leader and the previews.
		charge := func(share *routecert.Record) error { return chargeShare(share, domain, api.Now()) }
		if err := u.vault.UpdateRecord(ctx, shareNamespace, hash(u.ACME.Directory, domain), charge); err != nil {
			return err
		}

		u.Record.Charged = append(slices.Clone(u.Record.Charged), domain)
	}

	// The quota of hosts bounds the orders of domains.
	if u.Purpose == forDomain || u.orders.Take(u.getTenant(), orderRate, 1) {
		return nil
	}

	return &heldBackError{
		reason: api.ReasonRateLimited,
		message: fmt.Sprintf("a namespace can order %d certificates at once, and then one every %.0f minutes",
			orderRate.Burst, orderRate.Interval.Minutes()),
		until: api.Now().Add(orderRate.Interval),
	}
}

// listShares returns the registered domains in which an order counts towards shareRate.
func (u *update) listShares() []string {
	domains := listRegisteredDomains(u.listHosts())

	switch {
	case u.Record.Certificate.IsIssued(): // the authority exempts renewals
		return nil
	case u.PreviewOf != "":
		return domains
	// An admin has granted the domains by a quota, so they are held back only where the limit is known to exist, and a
	// route needs the rest.
	case u.Purpose == forDomain && strings.HasPrefix(u.ACME.Directory, letsEncrypt):
		return slices.DeleteFunc(domains, func(domain string) bool {
			return len(routesByRegisteredDomain.List(u.request.Snapshot, "", domain)) == 0
		})
	}

	return nil
}

// chargeShare counts one certificate in the record of a registered domain, or returns a *heldBackError. KeepUntil is
// when the whole share is free again, so the cleanup removes a record that counts nothing.
func chargeShare(share *routecert.Record, domain string, now time.Time) error {
	refillTime := time.Duration(shareRate.Burst) * shareRate.Interval

	freeAt := now.Add(shareRate.Interval)
	if clock.IsWaiting(share.KeepUntil, refillTime, now) {
		freeAt = share.KeepUntil.Add(shareRate.Interval)
	}

	if allowedAt := freeAt.Add(-refillTime); now.Before(allowedAt) {
		return &heldBackError{
			reason: api.ReasonCertificatesReserved,
			message: fmt.Sprintf("previews and customers' domains have used their %d new certificates a week for %s, "+
				"and the rest of the authority's limit is reserved for other routes", shareRate.Burst, domain),
			until: allowedAt,
		}
	}

	share.KeepUntil = freeAt

	return nil
}

// pauseScope is a set of domains to which one rate limit of the authority applies.
type pauseScope struct {
	directory, account string
	registeredDomain   string // "" for all
	isRenewal          bool   // most limits exempt renewals, which must then go on
}

// pauses has the rate limits that the orders of domains have met, so that the other domains do not try them one by one.
// The next leader learns them again from its first refusals.
type pauses struct {
	mu   sync.Mutex
	ends map[pauseScope]time.Time
}

func (p *pauses) add(scope pauseScope, end time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.ends == nil {
		p.ends = map[pauseScope]time.Time{}
	}

	maps.DeleteFunc(p.ends, func(_ pauseScope, end time.Time) bool { return end.Before(api.Now()) })
	p.ends[scope] = pickLater(p.ends[scope], end)
}

// findEnd returns until when the orders of a domain are paused. The time may have passed.
func (p *pauses) findEnd(s state) time.Time {
	if s.ACME == nil {
		return time.Time{}
	}

	ofAccount := s.newPauseScope("")
	ofDomain := s.newPauseScope(findRegisteredDomain(s.Route.Effective.Hosts[0]))

	p.mu.Lock()
	defer p.mu.Unlock()

	return pickLater(p.ends[ofAccount], p.ends[ofDomain])
}

func (s state) newPauseScope(registeredDomain string) pauseScope {
	return pauseScope{
		directory:        s.ACME.Directory,
		account:          s.selectAccount(),
		registeredDomain: registeredDomain,
		isRenewal:        s.Record.Certificate.IsIssued(),
	}
}

// isLimitOfOthers reports whether the authority has asked to slow down for another reason than the hosts of the order.
// limitedUntil is zero if it has not asked.
func isLimitOfOthers(err error, limitedUntil time.Time) bool {
	_, isOfHosts := errors.AsType[*hostFailures](err)
	return !limitedUntil.IsZero() && !isOfHosts
}

// pauseDomains holds back the domains of the registered domain that a refusal names, or else all of the account.
func (u *update) pauseDomains(refusal error, limitedUntil time.Time) {
	now := api.Now()
	end := now.Add(computePause(limitedUntil.Sub(now)))

	// Without a Retry-After, limitedUntil has passed. The order has no backoff, so it would repeat at once.
	if named := listNamed(findACMEProblem(refusal), listRegisteredDomains(u.listHosts())); len(named) > 0 {
		u.pauses.add(u.newPauseScope(named[0]), pickLater(limitedUntil, end))
		return
	}

	u.pauses.add(u.newPauseScope(""), end)
}

// computePause returns how long all domains of an account wait after a Retry-After, which is 0 if there was none.
//
// That time is enough for only one order, and all running ones would be refused again after it, so the pause is ten
// times as long. It is bounded, because a limit of days may concern only one host without naming it.
func computePause(retryAfter time.Duration) time.Duration {
	if retryAfter <= 0 {
		return time.Minute
	}

	return min(10*retryAfter, 10*time.Minute)
}
