package store

import (
	"context"
	"sync"
)

// Leadership stores whether this server is the leader, and notifies goroutines that wait
// for a change.
type Leadership struct {
	mu       sync.Mutex
	isLeader bool
	changed  chan struct{}
}

// NewLeadership returns a Leadership for a server that is not the leader.
func NewLeadership() *Leadership { return &Leadership{changed: make(chan struct{})} }

// Set changes whether this server is the leader.
func (l *Leadership) Set(isLeader bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.isLeader = isLeader
	close(l.changed)
	l.changed = make(chan struct{})
}

// Get returns whether this server is the leader, and a channel that is closed by the next
// call of Set.
func (l *Leadership) Get() (isLeader bool, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.isLeader, l.changed
}

// LeadershipTransferrer is implemented by stores that can make another server the leader.
type LeadershipTransferrer interface {
	// TransferLeadership makes another server the leader, if this one leads and there is one. It prefers the server
	// with the name successor, where the store can choose.
	TransferLeadership(ctx context.Context, successor string) error
}
