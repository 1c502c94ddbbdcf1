//go:build linux

package reach

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// settleTime is how long a program has to try another address or search domain before its failure is reported.
	settleTime = time.Second
	// answerTime is how long a SYN may stay unanswered. The kernel repeats a lost one after a second.
	answerTime = 2 * time.Second
	// lastMoments is the time before an exit in which even a single unanswered SYN counts.
	lastMoments = 5 * time.Second
	// memory is how long a failure stays after its last attempt. It exceeds the longest backoff of most clients.
	memory = 2 * time.Minute
	// memoryAfterExit exceeds the longest delay before a container restarts.
	memoryAfterExit = 6 * time.Minute
	// patience is how long a doubtful failure must last before it is reported. See history.isDue.
	patience = 30 * time.Second

	// Limits for one pod.
	maxTargets = 128
	maxNames   = 256
	// crawlerFailures is the number of failing destinations above which failures are taken as part of a pod's work.
	crawlerFailures = 16

	localhost = "localhost"
)

// Lookup is the result of a pod's DNS query for an address. Without addresses and a failure, it takes back an earlier
// failure, because that was only one step through the search domains.
type Lookup struct {
	Name      string
	Addresses []netip.Addr
	Failure   api.ConnectionFailure
}

// target is an address that a pod connects to, or else a name that it looks up.
type target struct {
	address netip.AddrPort
	name    string
}

// record is what is known about a target that has not answered yet, or has failed.
type record struct {
	target    target
	name      string // for people; may be empty
	expiresAt time.Time

	attempts     int // SYNs since the last answer
	waitingSince time.Time
	attemptedAt  time.Time

	failure         api.ConnectionFailure // empty while none is known
	since, failedAt time.Time             // of the first and the last failure
	isReported      bool
	quietUntil      time.Time // keeps a target that fails and works in turns from flapping
}

// history turns the packets and lookups of one pod into its failures. It never reads the clock.
type history struct {
	pod     Pod
	records map[target]*record
	names   map[netip.Addr]string // the last name that has resolved to each address

	limitedSince, limitedAt time.Time // of the first and the last refusal for the pod's limit of connections
	tableFullSince          time.Time
}

func newHistory(p Pod) *history {
	return &history{pod: p, records: map[target]*record{}, names: map[netip.Addr]string{}}
}

func (h *history) recordLookup(l Lookup, now time.Time) {
	if l.Failure != "" {
		h.ensure(target{name: l.Name}).fail(l.Failure, now)
		return
	}

	if r := h.records[target{name: l.Name}]; r != nil {
		h.resolve(r, now)
	}

	for _, address := range l.Addresses {
		if _, isKnown := h.names[address]; !isKnown && len(h.names) >= maxNames {
			deleteAny(h.names, func(string) bool { return true })
		}

		h.names[address] = l.Name
	}
}

func (h *history) recordPacket(p packet, now time.Time) {
	to := target{address: p.destination}
	r := h.records[to]

	switch {
	case p.step == stepAttempt:
		h.ensure(to).attempt(now)
	case p.step == stepAccepted:
		h.recordSuccess(p.destination, now)
	case r == nil || r.attempts == 0: // it ends an established connection, or a stranger has sent it
	case p.step == stepRefused:
		r.fail(api.ConnectionRefused, now)
	case p.step == stepUnreachable:
		r.fail(api.ConnectionUnanswered, now)
	case p.step == stepDenied:
		r.fail(api.ConnectionDenied, now)
	case p.step == stepOverLimit: // this says nothing about the destination
		if now.Sub(h.limitedAt) > memory {
			h.limitedSince = now
		}

		h.limitedAt = now
		r.attempts = 0
	}
}

// recordSuccess ends the failures of an address, and of the other addresses of its name.
func (h *history) recordSuccess(to netip.AddrPort, now time.Time) {
	name := h.findName(to.Addr())
	for _, r := range h.records {
		isAlternative := name != "" && r.name == name && r.target.address.Port() == to.Port()
		if r.target.address == to || isAlternative {
			h.resolve(r, now)
		}
	}
}

// forgetAttempts stops waiting for answers, which may be among lost packets.
func (h *history) forgetAttempts() {
	for _, r := range h.records {
		r.attempts = 0
	}
}

// hasFailedAddress reports whether a connection has failed, whether or not that is reported yet.
func (h *history) hasFailedAddress() bool {
	for _, r := range h.records {
		if r.failure != "" && r.target.address.IsValid() {
			return true
		}
	}

	return false
}

func (h *history) findName(address netip.Addr) string {
	if address.IsLoopback() {
		return localhost
	}

	return h.names[address]
}

// ensure returns the record of a target. A new one may take the place of one that is not reported.
func (h *history) ensure(to target) *record {
	if r := h.records[to]; r != nil {
		return r
	}

	if len(h.records) >= maxTargets {
		deleteAny(h.records, func(r *record) bool { return !r.isReported })
	}

	r := &record{target: to, name: to.name}
	if to.address.IsValid() {
		r.name = h.findName(to.address.Addr())
	}

	h.records[to] = r

	return r
}

// deleteAny deletes a random entry among those that may go.
func deleteAny[K comparable, V any](m map[K]V, canGo func(V) bool) {
	for key, value := range m {
		if canGo(value) {
			delete(m, key)
			return
		}
	}
}

// resolve ends the failure of a target that works.
func (h *history) resolve(r *record, now time.Time) {
	if r.isReported {
		r.quietUntil = now.Add(patience)
	}

	*r = record{target: r.target, name: r.name, quietUntil: r.quietUntil, expiresAt: r.quietUntil}
	if !now.Before(r.quietUntil) {
		delete(h.records, r.target)
	}
}

func (r *record) attempt(now time.Time) {
	if r.attempts == 0 {
		r.waitingSince = now
	}

	r.attempts++
	r.attemptedAt = now
	r.keepUntil(now.Add(memory))
}

func (r *record) fail(failure api.ConnectionFailure, at time.Time) {
	if r.failure == "" {
		r.since = at
	}

	r.failure = failure
	r.failedAt = at
	r.attempts = 0
	r.keepUntil(at.Add(memory))
}

func (r *record) keepUntil(t time.Time) {
	if t.After(r.expiresAt) {
		r.expiresAt = t
	}
}

// isUnanswered reports whether the pod has waited for an answer in vain. One lost SYN is not enough, unless the program
// has given up over it.
func (r *record) isUnanswered(now time.Time, hasExited bool) bool {
	waited := now.Sub(r.waitingSince)
	hasGivenUp := hasExited && r.attempts > 0 && answerTime/4 <= waited && waited <= lastMoments

	return hasGivenUp || (r.attempts > 1 && waited >= answerTime)
}

// report returns the failures that are worth telling, the latest first. A failure keeps its place until it ends, so
// that the result rarely changes. Only an exit gives the places to the latest failures.
func (h *history) report(now time.Time, hasExited bool) (failures []api.FailedConnection) {
	h.update(now, hasExited)

	failing := slices.Collect(maps.Values(h.records))
	failing = slices.DeleteFunc(failing, func(r *record) bool { return r.failure == "" })
	slices.SortFunc(failing, func(a, b *record) int { return b.failedAt.Compare(a.failedAt) })

	var reported []*record
	for _, r := range failing {
		r.isReported = r.isReported && !hasExited
		if r.isReported {
			reported = append(reported, r)
		}
	}

	for _, r := range failing {
		hasPlace := len(reported) < api.MaxFailedConnections && !slices.ContainsFunc(reported, r.isSameDestination)
		isDue := hasExited || h.isDue(r, len(failing), now)

		if hasPlace && isDue {
			r.isReported = true
			reported = append(reported, r)
		}

		if !r.isReported {
			continue
		}

		if hasExited && now.Sub(r.failedAt) <= patience {
			r.keepUntil(now.Add(memoryAfterExit))
		}

		failures = append(failures, r.describe())
	}

	return failures
}

// update applies what the passing of time means for each record.
func (h *history) update(now time.Time, hasExited bool) {
	var refusedLocally []netip.AddrPort

	for _, r := range h.records {
		switch {
		case now.After(r.expiresAt):
			delete(h.records, r.target)
		case r.isUnanswered(now, hasExited):
			if r.failure == "" {
				r.fail(api.ConnectionUnanswered, r.waitingSince)
			}

			r.fail(api.ConnectionUnanswered, r.attemptedAt)
		case r.failure == api.ConnectionRefused && h.isLocal(r):
			refusedLocally = append(refusedLocally, r.target.address)
		}
	}

	if len(refusedLocally) == 0 {
		return
	}

	// A port of the pod itself may have opened since. Its client, such as a health check, may never connect again.
	listeners := h.pod.ListListeners()
	for _, to := range refusedLocally {
		if slices.ContainsFunc(listeners, func(l netip.AddrPort) bool { return accepts(l, to) }) {
			h.recordSuccess(to, now)
		}
	}
}

// accepts reports whether a listener gets the connections to an address. One on :: also gets those of IPv4.
func accepts(listener, to netip.AddrPort) bool {
	on := listener.Addr()
	coversAddress := on == to.Addr() || on == netip.IPv6Unspecified() || (on.IsUnspecified() && to.Addr().Is4())

	return coversAddress && listener.Port() == to.Port()
}

// isDue reports whether a failure has lasted long enough to be reported. failing is the number of all failing targets.
func (h *history) isDue(r *record, failing int, now time.Time) bool {
	switch {
	case now.Before(r.quietUntil):
		return false
	case failing > crawlerFailures: // a crawler moves on, but comes back to its database
		return r.failedAt.Sub(r.since) >= patience
	case h.pod.HasLocalClients && h.isLocal(r):
		return now.Sub(r.since) >= patience
	}

	return now.Sub(r.since) >= settleTime
}

func (h *history) isLocal(r *record) bool {
	address := r.target.address.Addr()
	return address.IsLoopback() || address == h.pod.Address
}

// isSameDestination reports whether two records are the same one, or addresses of one name and port.
func (r *record) isSameDestination(other *record) bool {
	isAlternative := r.name != "" && r.name == other.name && r.target.address.Port() == other.target.address.Port()
	return r == other || isAlternative
}

func (r *record) describe() api.FailedConnection {
	c := api.FailedConnection{Failure: r.failure, Name: r.name, Since: toTimestamp(r.since)}
	if address := r.target.address; address.IsValid() {
		c.Address = address.Addr().String()
		c.Port = int(address.Port())
	}

	return c
}

// listLimits returns the limit of connections that the pod has hit lately. The node's full table counts only for a pod
// that gets no answers, because the kernel drops its packets without a word.
func (h *history) listLimits(now time.Time, isTableFull func() bool) []api.LimitHit {
	if now.Sub(h.limitedAt) <= patience {
		return []api.LimitHit{{Resource: api.LimitConnections, Since: toTimestamp(h.limitedSince)}}
	}

	lacksAnswers := false
	for _, r := range h.records {
		lacksAnswers = lacksAnswers || r.failure == api.ConnectionUnanswered
	}

	if !lacksAnswers || !isTableFull() {
		h.tableFullSince = time.Time{}
		return nil
	}

	if h.tableFullSince.IsZero() {
		h.tableFullSince = now
	}

	return []api.LimitHit{{Resource: api.LimitConnections, OfNode: true, Since: toTimestamp(h.tableFullSince)}}
}

func toTimestamp(t time.Time) time.Time { return t.UTC().Truncate(time.Second) }
