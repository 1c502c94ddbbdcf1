package etcd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// TestEtcdThreeMembers checks that writes acknowledged by one member are visible on all
// others immediately, that a new leader is elected when the leader fails, and that watches
// on the other members continue.
func TestEtcdThreeMembers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	cert, key := selfSigned(t)
	stores := openThree(ctx, t, cert, key)
	put := func(s *Embedded, key string) int64 {
		t.Helper()

		for {
			rev, err := s.Commit(ctx, store.Txn{Then: []store.Op{store.Put(key, []byte("x"))}})
			if err == nil {
				return rev
			}

			if !errors.Is(err, store.ErrNoLeader) {
				t.Fatal(err)
			}
		}
	}
	for i, s := range stores {
		rev := put(s, fmt.Sprint("/k", i))
		other := stores[(i+1)%3]
		if got, err := other.Revision(ctx); err != nil || got < rev {
			t.Errorf("another member returned revision %d after a write at %d: %v", got, rev, err)
		}

		if _, err := other.Get(ctx, fmt.Sprint("/k", i)); err != nil {
			t.Error(err)
		}
	}

	leader := waitForLeader(ctx, t, stores)
	var rest []*Embedded
	for i, s := range stores {
		if i != leader {
			rest = append(rest, s)
		}
	}

	from, err := rest[0].Revision(ctx)
	if err != nil {
		t.Fatal(err)
	}

	seen := make(chan string, 1)
	go func() {
		for from := from; ; {
			for b, err := range rest[0].Watch(ctx, "/after", from) {
				if err != nil {
					break // continues after the last revision
				}

				from = b.Revision
				if len(b.Events) > 0 {
					seen <- b.Events[0].Key
					return
				}
			}
		}
	}()
	stores[leader].Close()
	waitForLeader(ctx, t, rest)
	put(rest[1], "/after")

	select {
	case <-seen:
	case <-ctx.Done():
		t.Error("the watch received no event")
	}
}

// TestRemovedMember checks that a removed member reports its removal, and responds to
// requests until it has stopped.
func TestRemovedMember(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cert, key := selfSigned(t)
	stores := openThree(ctx, t, cert, key)
	leader := waitForLeader(ctx, t, stores)
	out := stores[(leader+1)%3]

	members, err := out.Members(ctx)
	if err != nil {
		t.Fatal(err)
	}

	self := members[slices.IndexFunc(members, func(m store.Member) bool { return m.Self })]
	retry(t, func() error { return stores[leader].Remove(ctx, self.ID) })

	for {
		if _, err := out.Space(ctx); err != nil && !errors.Is(err, store.ErrNoLeader) {
			t.Fatal(err)
		}

		select {
		case <-out.Stopped():
			return
		case <-ctx.Done():
			t.Fatal("the removed member did not stop")
		default:
		}
	}
}

// TestJoinWithOutdatedList checks that a member can start with an outdated list of members,
// and that a removed member gets an error.
func TestJoinWithOutdatedList(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cert, key := selfSigned(t)
	stores := openThree(ctx, t, cert, key)
	leader := waitForLeader(ctx, t, stores)
	addresses := map[string]string{"s3": unusedAddress(t)}

	members, err := stores[leader].Members(ctx)
	if err != nil {
		t.Fatal(err)
	}

	var goes store.Member
	for _, m := range members {
		addresses[m.Name] = m.Address
		if !m.Self {
			goes = m
		}
	}

	retry(t, func() error { return stores[leader].AddLearner(ctx, addresses["s3"]) })
	retry(t, func() error { return stores[leader].Remove(ctx, goes.ID) })
	open := func(ctx context.Context, address string) (*Embedded, error) {
		return Open(ctx, Config{
			Dir:         t.TempDir(),
			Name:        "s3",
			PeerAddress: address,
			PeerCert:    cert,
			PeerKey:     key,
			PeerCA:      cert,
			Members:     addresses,
			Join:        true,
		})
	}

	s, err := open(ctx, addresses["s3"])
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	retry(t, func() error {
		members, err := stores[leader].Members(ctx)
		if err != nil {
			return err
		}

		if len(members) != 3 {
			t.Errorf("members: %v", members)
		}

		for _, m := range members {
			if m.Name == "s3" {
				return nil
			}
		}

		return store.ErrUnsettled
	})
	short, cancel := context.WithTimeout(ctx, 5*time.Second) // enough for one answer on a busy machine
	defer cancel()

	_, err = open(short, unusedAddress(t))
	if err == nil || errors.Is(err, store.ErrRemoved) || !strings.Contains(err.Error(), "but none at") {
		t.Errorf("open of a removed member returned %v", err)
	}
}

// retry calls do until it succeeds.
func retry(t *testing.T, do func() error) {
	t.Helper()

	for {
		err := do()
		if err == nil {
			return
		}

		if !errors.Is(err, store.ErrUnsettled) || t.Context().Err() != nil {
			t.Fatal(err)
		}
	}
}

// unusedAddress returns an address on loopback without a listener.
func unusedAddress(t *testing.T) string {
	t.Helper()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	return l.Addr().String()
}

// openThree opens a store with three members that use this certificate.
func openThree(ctx context.Context, t *testing.T, cert, key string) []*Embedded {
	t.Helper()

	members := map[string]string{}
	for i := range 3 {
		members[fmt.Sprint("s", i)] = unusedAddress(t)
	}

	stores := make([]*Embedded, 3)
	var wg sync.WaitGroup
	for i := range stores {
		wg.Go(func() {
			name := fmt.Sprint("s", i)

			s, err := Open(ctx, Config{
				Dir:         t.TempDir(),
				Name:        name,
				PeerAddress: members[name],
				PeerCert:    cert,
				PeerKey:     key,
				PeerCA:      cert,
				Members:     members,
			})
			if err != nil {
				t.Error(err)
				return
			}

			t.Cleanup(func() { s.Close() })
			stores[i] = s
		})
	}

	wg.Wait()

	if t.Failed() {
		t.FailNow()
	}

	return stores
}

// waitForLeader returns the index of the store that is the leader.
func waitForLeader(ctx context.Context, t *testing.T, stores []*Embedded) int {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	leads := make(chan int, len(stores))
	for i, s := range stores {
		go func() {
			for is := range s.WatchLeadership(ctx) {
				if is {
					leads <- i
					return
				}
			}
		}()
	}

	select {
	case i := <-leads:
		return i
	case <-ctx.Done():
		t.Fatal("no leader was elected")
		return 0
	}
}
