package apiserver

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Each caller has budgets in the audit log, so that it cannot push out the entries of others. An entry beyond
// them is marked as excess, and goes to another file. Only the numbers of such entries are safe from a flood.

// Budgets in bytes. With all of its budgets, a caller needs about a month to fill the audit log.
var (
	actionBudget    = ratelimit.Rate{Burst: 4 << 20, Interval: 10 * time.Millisecond}
	readBudget      = ratelimit.Rate{Burst: 2 << 20, Interval: 10 * time.Millisecond}
	refusalBudget   = ratelimit.Rate{Burst: 256 << 10, Interval: 100 * time.Millisecond}
	hostBudget      = ratelimit.Rate{Burst: 16 << 10, Interval: 200 * time.Millisecond} // without credentials
	anonymousBudget = ratelimit.Rate{Burst: 1 << 20, Interval: 20 * time.Millisecond}   // of all such hosts together
)

const (
	auditSummaryInterval = time.Minute
	auditRepeatInterval  = time.Hour // within which a repeated read is recorded once
	maxAuditSources      = 1000      // hosts whose excess is counted separately
)

// auditSource is the caller of an entry: an identity, or without one a host.
type auditSource struct{ who, host string }

// auditedRead has the values that are equal in repeated reads.
type auditedRead struct {
	auditSource
	verb    api.Verb
	ref     api.Ref
	port    string
	token   string
	outcome Outcome
}

// auditBudgets decides which entries are excess. Its zero value is ready to use.
type auditBudgets struct {
	actions, reads, refusals, hosts, anonymous ratelimit.Limiter[string]

	mu     sync.Mutex
	readAt map[auditedRead]time.Time // when it was recorded
	excess map[auditSource]int       // number of entries since the last summary
}

// charge charges an entry to its caller, or marks it as excess. It returns false if the entry repeats a read
// that is in the log.
func (b *auditBudgets) charge(e *AuditEntry, host string, isRead bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.init()

	switch {
	case e.Who == "":
		e.IsExcess = !b.takeAnonymous(host, measureEntry(e))
	case e.Outcome == OutcomeDenied:
		e.IsExcess = !b.refusals.Take(e.Who, refusalBudget, measureEntry(e))
	case !isRead:
		e.IsExcess = !b.actions.Take(e.Who, actionBudget, measureEntry(e))
	default:
		ref := api.Ref{Kind: e.Kind, Namespace: e.Namespace, Name: e.Name}

		read := auditedRead{
			auditSource: auditSource{e.Who, host},
			verb:        e.Verb,
			ref:         ref,
			port:        e.Port,
			token:       e.With,
			outcome:     e.Outcome,
		}
		if _, isRepeated := b.readAt[read]; isRepeated {
			return false
		}

		e.IsExcess = !b.reads.Take(e.Who, readBudget, measureEntry(e))

		// Only reads within the budget are remembered, so the budget also bounds this map.
		if !e.IsExcess {
			b.readAt[read] = e.At
		}
	}

	if e.IsExcess {
		b.countExcess(e.Who, host)
	}

	return true
}

// init creates the maps. The caller holds the lock.
func (b *auditBudgets) init() {
	if b.excess == nil {
		b.readAt = map[auditedRead]time.Time{}
		b.excess = map[auditSource]int{}
	}
}

// maxAuditedReads bounds the memory for a token that comes from ever new addresses. Each of its reads is then recorded.
const maxAuditedReads = 100_000

// noteFirstRead remembers the ordinary read of a user, and reports whether it is the first with its token from its
// address within auditRepeatInterval.
func (b *auditBudgets) noteFirstRead(r *request) bool {
	if r.By.Role != state.RoleUser {
		return false
	}

	key := auditedRead{auditSource: auditSource{r.By.Name, r.RemoteHost()}, token: r.By.Token}

	b.mu.Lock()
	defer b.mu.Unlock()

	b.init()

	_, isRepeated := b.readAt[key]
	if !isRepeated && len(b.readAt) < maxAuditedReads {
		b.readAt[key] = api.Now()
	}

	return !isRepeated
}

func measureEntry(e *AuditEntry) int { return len(state.Marshal(e)) }

// takeAnonymous charges the host's own budget first, so that one host cannot use up the budget that all share.
func (b *auditBudgets) takeAnonymous(host string, size int) bool {
	return b.hosts.Take(host, hostBudget, size) && b.anonymous.Take("", anonymousBudget, size)
}

// countExcess counts an entry for the next summary. Hosts beyond maxAuditSources share the zero source, so that a flood
// from many addresses cannot grow the map.
func (b *auditBudgets) countExcess(who, host string) {
	source := auditSource{who: who}

	alone := auditSource{host: host}
	hasRoom := b.excess[alone] > 0 || len(b.excess) < maxAuditSources

	if who == "" && hasRoom {
		source = alone
	}

	b.excess[source]++
}

// summarize returns an entry for each caller with excess since the last call, and forgets old reads. Hosts
// without credentials share one entry if their common budget is used up.
func (b *auditBudgets) summarize(now time.Time) (entries []AuditEntry) {
	b.mu.Lock()
	defer b.mu.Unlock()

	isOld := func(_ auditedRead, at time.Time) bool { return clock.Since(at, now) >= auditRepeatInterval }
	maps.DeleteFunc(b.readAt, isOld)

	rest := AuditEntry{At: now, Outcome: OutcomeExcess}

	for source, count := range b.excess {
		e := AuditEntry{At: now, Who: source.who, From: source.host, Outcome: OutcomeExcess, Count: count}

		// Summaries of hosts are charged too, or a flood from many addresses would fill the log with them.
		isAffordable := e.Who != "" || b.anonymous.Take("", anonymousBudget, measureEntry(&e))

		if isAffordable && source != (auditSource{}) {
			entries = append(entries, e)
		} else {
			rest.Count += count
		}
	}

	clear(b.excess)

	return slices.DeleteFunc(append(entries, rest), func(e AuditEntry) bool { return e.Count == 0 })
}

// summarizeAuditExcess records who has exceeded a budget, periodically and when ctx ends.
func (s *Server) summarizeAuditExcess(ctx context.Context) {
	for ctx.Err() == nil {
		_ = wait.Sleep(ctx, auditSummaryInterval) // the last summary follows

		for _, entry := range s.auditBudgets.summarize(api.Now()) {
			s.cfg.Audit.Record(entry)
		}
	}
}
