package store

import (
	"context"
	"errors"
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
}

// ErrUnsettled means that members cannot be changed at the moment.
var ErrUnsettled = errors.New("the members of the store cannot change now")
