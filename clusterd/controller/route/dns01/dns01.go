// Package dns01 publishes the TXT records of ACME's DNS-01 challenge, waits until the name servers have them,
// and removes them.
//
// It asks the zone's name servers, because resolvers cache that a record was missing. Each DNS provider is a
// dependency, so there are few. A CNAME into one of their zones serves all others.
//
// Invariants:
//   - A record is stored before it is published, and stays stored until it is removed from DNS. So any later
//     leader can remove it, whatever has happened to its route and to the network.
//   - A namespace gets records only for hosts that it may use. A CNAME leads only to such a name, or into a
//     zone that the platform team has named for challenges.
//   - Errors contain no credentials.
package dns01

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Store has the credentials of zones, the hosts of namespaces, and the records that may be in DNS.
type Store interface {
	// ReadSecret returns nil if the secret does not exist.
	ReadSecret(ctx context.Context, namespace, name string) (map[string]string, error)
	CanUseHost(ctx context.Context, namespace, host string) (bool, error)
	WriteDNSRecord(ctx context.Context, record routecert.DNSRecord) error
	RemoveDNSRecord(ctx context.Context, record routecert.DNSRecord) error
	ListDNSRecords(ctx context.Context) ([]routecert.DNSRecord, error)
}

// Error is why one host cannot be validated. All other errors of this package come from the store.
type Error struct {
	Reason  api.Reason
	Message string
}

func (e *Error) Error() string { return e.Message }

func newError(reason api.Reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Message: fmt.Sprintf(format, args...)}
}

const (
	// updateTimeout limits one change at a provider.
	updateTimeout = 30 * time.Second
	// removalPeriod is how long the removal of a record is retried. Its credentials may be gone for good.
	removalPeriod = 7 * 24 * time.Hour
)

// Solver publishes and removes the records of all orders of one leader. It is safe for concurrent use.
type Solver struct {
	store Store
	log   hclog.Logger
	http  *http.Client // for Cloudflare

	mu    sync.Mutex
	users map[string]int         // number of attempts that need a record, by its ID; orders can share challenges
	zones map[string]*sync.Mutex // serialize changes, because Route 53 replaces all values of a name at once
}

// NewSolver returns a solver.
func NewSolver(store Store, log hclog.Logger) *Solver {
	return &Solver{
		store: store,
		log:   log,
		http:  http.DefaultClient,
		users: map[string]int{},
		zones: map[string]*sync.Mutex{},
	}
}

// addUsers changes the number of attempts that need a record. An attempt is one try at an ACME order.
func (s *Solver) addUsers(record routecert.DNSRecord, delta int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.users[record.ID()] += delta
	if s.users[record.ID()] == 0 {
		delete(s.users, record.ID())
	}
}

func (s *Solver) isUsed(record routecert.DNSRecord) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.users[record.ID()] > 0
}

// getLock returns the lock for changes of a zone.
func (s *Solver) getLock(zone string) *sync.Mutex {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.zones[zone] == nil {
		s.zones[zone] = new(sync.Mutex)
	}

	return s.zones[zone]
}

// publish stores a record and adds it to its zone, which may have it already.
func (s *Solver) publish(ctx context.Context, record routecert.DNSRecord) error {
	lock := s.getLock(record.Zone.Zone)
	lock.Lock()
	defer lock.Unlock()

	if err := s.store.WriteDNSRecord(ctx, record); err != nil {
		return fmt.Errorf("store the DNS record: %w", err)
	}

	return s.change(ctx, record, "add", provider.add)
}

// remove removes a record from its zone and from the store, unless an attempt needs it.
func (s *Solver) remove(ctx context.Context, record routecert.DNSRecord) error {
	lock := s.getLock(record.Zone.Zone)
	lock.Lock()
	defer lock.Unlock()

	if s.isUsed(record) {
		return nil
	}

	if err := s.change(ctx, record, "remove", provider.remove); err != nil {
		if time.Since(record.CreatedAt) < removalPeriod {
			return err
		}

		s.log.Error("DNS record abandoned; remove it by hand", "name", record.Name, "error", err)
	}

	return s.store.RemoveDNSRecord(ctx, record)
}

// removeAll removes records, and reports whether all are gone or in use. It skips a zone after a failure, because
// each one may take updateTimeout.
// If ctx ends, the other records stay for the next leader, and do not count as failures.
func (s *Solver) removeAll(ctx context.Context, records []routecert.DNSRecord) (isDone bool) {
	hasFailed := map[string]bool{}
	for _, record := range records {
		zone := fmt.Sprint(record.Zone) // earlier settings of a zone may fail while the current ones work
		if hasFailed[zone] || ctx.Err() != nil {
			continue
		}

		if err := s.remove(ctx, record); err != nil {
			hasFailed[zone] = true

			s.log.Warn("DNS record not removed; retrying later", "name", record.Name, "error", err)
		}
	}

	return len(hasFailed) == 0
}

// RemoveLeftovers removes the stored records that no attempt needs: those of former leaders, and those whose
// removal has failed. It reports whether all are gone.
func (s *Solver) RemoveLeftovers(ctx context.Context) (isDone bool, err error) {
	records, err := s.store.ListDNSRecords(ctx)
	if err != nil {
		return false, fmt.Errorf("list the DNS records: %w", err)
	}

	return s.removeAll(ctx, records), nil
}
