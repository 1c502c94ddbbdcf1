package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

var (
	_ store.Membership            = (*Embedded)(nil)
	_ store.LeadershipTransferrer = (*Embedded)(nil)
)

// Members implements store.Membership.
func (s *Embedded) Members(ctx context.Context) ([]store.Member, error) {
	r, err := s.kv.MemberList(ctx)
	if err != nil {
		return nil, wrap("list members", err)
	}

	return s.convertMembers(r.Members), nil
}

// Self implements store.Membership.
func (s *Embedded) Self() store.Member {
	for _, m := range s.convertMembers(s.localMembers()) {
		if m.Self {
			return m
		}
	}

	return store.Member{} // this member was removed
}

// localMembers returns the members from local data, without a request.
func (s *Embedded) localMembers() (all []*etcdserverpb.Member) {
	for _, m := range s.member.Server.Cluster().Members() {
		all = append(all, &etcdserverpb.Member{
			ID:        uint64(m.ID),
			Name:      m.Name,
			PeerURLs:  m.PeerURLs,
			IsLearner: m.IsLearner,
		})
	}

	return all
}

// convertMembers returns the members of etcd, sorted by address.
func (s *Embedded) convertMembers(all []*etcdserverpb.Member) []store.Member {
	var out []store.Member
	for _, m := range all {
		member := store.Member{
			ID:      m.ID,
			Name:    m.Name,
			Address: getPeerAddress(m.PeerURLs),
			Learner: m.IsLearner,
			Self:    m.ID == uint64(s.member.Server.MemberID()),
			Leader:  m.ID == uint64(s.member.Server.Leader()),
		}

		out = append(out, member)
	}

	slices.SortFunc(out, func(a, b store.Member) int { return strings.Compare(a.Address, b.Address) })

	return out
}

// AddLearner implements store.Membership.
func (s *Embedded) AddLearner(ctx context.Context, address string) error {
	_, err := s.kv.MemberAddAsLearner(ctx, []string{peerURL(address)})
	if errors.Is(err, rpctypes.ErrPeerURLExist) {
		return nil // a repeated request
	}

	return wrapMembershipError("add a member", err)
}

// Promote implements store.Membership.
func (s *Embedded) Promote(ctx context.Context, id uint64) error {
	_, err := s.kv.MemberPromote(ctx, id)
	if errors.Is(err, rpctypes.ErrMemberNotLearner) {
		return nil
	}

	return wrapMembershipError("promote a member", err)
}

// Remove implements store.Membership.
func (s *Embedded) Remove(ctx context.Context, id uint64) error {
	_, err := s.kv.MemberRemove(ctx, id)
	if errors.Is(err, rpctypes.ErrMemberNotFound) {
		return nil
	}

	return wrapMembershipError("remove a member", err)
}

// temporaryMembershipErrors are the errors with which etcd rejects a change that it may accept later.
var temporaryMembershipErrors = []error{
	rpctypes.ErrUnhealthy,
	rpctypes.ErrTooManyLearners,
	rpctypes.ErrMemberNotEnoughStarted,
	rpctypes.ErrMemberLearnerNotReady,
	rpctypes.ErrMemberExist,
}

// wrapMembershipError maps errors of membership changes.
func wrapMembershipError(what string, err error) error {
	for _, temporary := range temporaryMembershipErrors {
		if errors.Is(err, temporary) {
			return fmt.Errorf("%s: %w: %w", what, store.ErrUnsettled, err)
		}
	}

	return wrap(what, err)
}

// TransferLeadership implements store.LeadershipTransferrer.
func (s *Embedded) TransferLeadership(ctx context.Context, successor string) error {
	srv := s.member.Server
	if srv.Leader() != srv.MemberID() {
		return nil
	}

	members, err := s.Members(ctx)
	if err != nil {
		return err
	}

	if i := slices.IndexFunc(members, func(m store.Member) bool { return m.Name == successor }); i > 0 {
		members[0], members[i] = members[i], members[0]
	}

	for _, m := range members {
		// Only a voter that has started can lead, and a member gets its name at its first start.
		if m.Self || m.Learner || m.Name == "" {
			continue
		}

		if _, err = s.kv.MoveLeader(ctx, m.ID); err == nil {
			return nil
		}
	}

	return wrap("transfer leadership", err)
}
