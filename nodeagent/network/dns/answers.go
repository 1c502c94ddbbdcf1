//go:build linux

package dns

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// clientCacheTime is how long a client may use an answer. Caches that count whole seconds, such as that of nginx,
// keep it for up to a second longer than its TTL.
const clientCacheTime = (ttl + 1) * time.Second

// answers knows which pods clients may still have in their caches. Such a pod must not get its stop signal yet
// (decision 39). Every ready pod has names, so only the actual answers tell it from one that need not wait.
type answers struct {
	report func(uids []string) // see Config.ReportCached

	mu        sync.Mutex
	expiries  map[netip.Addr]time.Time // of the last answer with a pod, by its IPv4 address
	prunedAt  time.Time
	withdrawn map[string]time.Time // the same for pods that are no longer ready, by UID
}

// add notes the addresses of the ready pods in an answer, and returns their records. The name of an ordinal needs no
// note: it resolves until its pod has ended, so no wait would help.
func (a *answers) add(records []dns.RR) []dns.RR {
	a.mu.Lock()
	defer a.mu.Unlock()

	now := time.Now()
	if now.Sub(a.prunedAt) > time.Minute {
		a.prunedAt = now
		maps.DeleteFunc(a.expiries, func(_ netip.Addr, expiry time.Time) bool { return expiry.Before(now) })
	}

	for _, rr := range records {
		if rr, ok := rr.(*dns.A); ok {
			ip, _ := netip.AddrFromSlice(rr.A)
			a.expiries[ip] = now.Add(clientCacheTime)
		}
	}

	return records
}

// withdraw reports the pods that are ready only in the previous slices, until the answers so far have expired. Slices
// may be nil.
func (a *answers) withdraw(previous, current []*api.Endpoints) {
	if a.report == nil {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	isChanged := false
	stillReady := indexReadyPods(current)

	for uid, address := range indexReadyPods(previous) {
		ip, _ := netip.ParseAddr(address)

		if left := time.Until(a.expiries[ip]); left > 0 && stillReady[uid] == "" {
			isChanged = true
			a.withdrawn[uid] = a.expiries[ip]
			time.AfterFunc(left, a.expire)
		}
	}

	if isChanged {
		a.report(slices.Sorted(maps.Keys(a.withdrawn)))
	}
}

// expire ends the report of the pods whose answers have expired.
func (a *answers) expire() {
	a.mu.Lock()
	defer a.mu.Unlock()

	maps.DeleteFunc(a.withdrawn, func(_ string, expiry time.Time) bool { return time.Until(expiry) <= 0 })
	a.report(slices.Sorted(maps.Keys(a.withdrawn)))
}

// indexReadyPods returns the addresses of the pods in slices to which the name of a service may resolve, by UID.
func indexReadyPods(all []*api.Endpoints) map[string]string {
	addresses := map[string]string{}
	for _, s := range all {
		for _, e := range api.Deref(s).Spec.Addresses {
			if isRunning(e) {
				addresses[e.UID] = e.IP
			}
		}
	}

	return addresses
}
