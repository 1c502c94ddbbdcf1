package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Member is a member of the store.
type Member struct {
	ID      uint64
	Name    string // empty until its first start
	Address string // host:port for the other members
	Learner bool   // receives all data, but does not vote yet
	Self    bool
	Leader  bool
}

// Membership manages the members of a store.
type Membership interface {
	// Members returns the members, sorted by address.
	Members(ctx context.Context) ([]Member, error)
	// Self returns this member from local data, without a request.
	Self() Member
	// AddLearner adds a new member without a vote. After ErrUnsettled, retry: another
	// member is joining, or one has just failed.
	AddLearner(ctx context.Context, address string) error
	// Promote gives a learner a vote. It returns ErrUnsettled until the learner is up to
	// date.
	Promote(ctx context.Context, id uint64) error
	// Remove removes a member. It returns ErrUnsettled if the remaining members would lose
	// their majority.
	Remove(ctx context.Context, id uint64) error
	// TransferLeadership makes another voting member the leader, if this member is the
	// leader and there is one.
	TransferLeadership(ctx context.Context) error
}

// ErrUnsettled means that members cannot be changed at the moment.
var ErrUnsettled = errors.New("the members of the store cannot change now")

var _ Membership = (*Etcd)(nil)

// Members implements Membership.
func (s *Etcd) Members(ctx context.Context) ([]Member, error) {
	r, err := s.kv.MemberList(ctx)
	if err != nil {
		return nil, wrap("list members", err)
	}

	return s.members(r.Members), nil
}

// Self implements Membership.
func (s *Etcd) Self() Member {
	for _, m := range s.members(s.localMembers()) {
		if m.Self {
			return m
		}
	}

	return Member{} // this member was removed
}

// localMembers returns the members from local data, without a request.
func (s *Etcd) localMembers() (all []*etcdserverpb.Member) {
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

func (s *Etcd) members(all []*etcdserverpb.Member) []Member {
	var out []Member
	for _, m := range all {
		member := Member{
			ID:      m.ID,
			Name:    m.Name,
			Learner: m.IsLearner,
			Self:    m.ID == uint64(s.member.Server.MemberID()),
			Leader:  m.ID == uint64(s.member.Server.Leader()),
		}
		if len(m.PeerURLs) > 0 {
			member.Address = strings.TrimPrefix(m.PeerURLs[0], "https://")
		}

		out = append(out, member)
	}

	slices.SortFunc(out, func(a, b Member) int { return strings.Compare(a.Address, b.Address) })

	return out
}

// AddLearner implements Membership.
func (s *Etcd) AddLearner(ctx context.Context, address string) error {
	_, err := s.kv.MemberAddAsLearner(ctx, []string{"https://" + address})
	if errors.Is(err, rpctypes.ErrPeerURLExist) {
		return nil // a repeated request
	}

	return wrapMembershipError("add a member", err)
}

// Promote implements Membership.
func (s *Etcd) Promote(ctx context.Context, id uint64) error {
	_, err := s.kv.MemberPromote(ctx, id)
	if errors.Is(err, rpctypes.ErrMemberNotLearner) {
		return nil
	}

	return wrapMembershipError("promote a member", err)
}

// Remove implements Membership.
func (s *Etcd) Remove(ctx context.Context, id uint64) error {
	_, err := s.kv.MemberRemove(ctx, id)
	if errors.Is(err, rpctypes.ErrMemberNotFound) {
		return nil
	}

	return wrapMembershipError("remove a member", err)
}

// wrapMembershipError maps errors of membership changes.
func wrapMembershipError(what string, err error) error {
	for _, soon := range []error{rpctypes.ErrUnhealthy, rpctypes.ErrTooManyLearners, rpctypes.ErrMemberNotEnoughStarted,
		rpctypes.ErrMemberLearnerNotReady, rpctypes.ErrMemberExist} {
		if errors.Is(err, soon) {
			return fmt.Errorf("%s: %w: %w", what, ErrUnsettled, err)
		}
	}

	return wrap(what, err)
}

// TransferLeadership implements Membership.
func (s *Etcd) TransferLeadership(ctx context.Context) error {
	srv := s.member.Server
	if srv.Leader() != srv.MemberID() {
		return nil
	}

	members, err := s.Members(ctx)
	if err != nil {
		return err
	}

	for _, m := range members {
		if m.Self || m.Learner || m.Name == "" {
			continue
		}

		if _, err = s.kv.MoveLeader(ctx, m.ID); err == nil {
			return nil
		}
	}

	return wrap("transfer leadership", err)
}
