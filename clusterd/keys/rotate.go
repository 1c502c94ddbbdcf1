package keys

import (
	"errors"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// GossipKeys returns all gossip keys. Members encrypt with the last one and decrypt with all.
func (s *Set) GossipKeys() [][]byte {
	if s.NextGossip == nil {
		return s.Gossip
	}

	return append([][]byte{s.NextGossip}, s.Gossip...)
}

// AddGossipKey begins a rotation of the gossip key. The new key only decrypts, because members
// without it could not read messages. When all members have it, PromoteGossipKey follows, and
// when all encrypt with it, RemoveOldGossipKeys.
func (s *Set) AddGossipKey() (*Set, error) {
	if s.NextGossip != nil || len(s.Gossip) > 1 {
		return nil, errors.New(
			"a rotation of the gossip keys is already in progress; to see what it waits for: clusterd keys show",
		)
	}

	next := *s
	next.NextGossip = random()

	return &next, nil
}

// PromoteGossipKey returns a set that encrypts gossip with the new key.
func (s *Set) PromoteGossipKey() *Set {
	next := *s
	next.Gossip = append(slices.Clone(s.Gossip), s.NextGossip)
	next.NextGossip = nil

	return &next
}

// RemoveOldGossipKeys returns a set with only the newest gossip key.
func (s *Set) RemoveOldGossipKeys() *Set {
	next := *s
	next.Gossip = s.Gossip[len(s.Gossip)-1:]

	return &next
}

// AddAuthority returns a set with a new authority, which signs all new certificates. Members that
// trust only the previous authority accept it, because that one has signed it.
func (s *Set) AddAuthority(cluster string) (*Set, error) {
	// A certificate has only one such signature. Users and stores that trust only the oldest authority would be locked out.
	if len(s.CA) > 1 {
		return nil, errors.New("a rotation of the authorities is already in progress: end it with " +
			"clusterd keys rotate authorities --forget; to see what that waits for: clusterd keys show")
	}

	a, err := pki.NewAuthority(cluster, &s.CA[len(s.CA)-1])
	if err != nil {
		return nil, err
	}

	next := *s
	next.CA = append(slices.Clone(s.CA), a)

	return &next, nil
}

// RemoveOldAuthorities returns a set with only the newest authority. Certificates of the others
// are then invalid.
func (s *Set) RemoveOldAuthorities() *Set {
	next := *s
	last := s.CA[len(s.CA)-1]

	// Cross is the certificate as signed by the previous authority, which is no longer trusted.
	last.Cross = ""
	next.CA = []pki.Authority{last}

	return &next
}
