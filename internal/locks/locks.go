// Package locks has locks by key, for holders that wait for requests or programs.
//
// A sync.Mutex does not fit those: a context cannot end the wait for it, and in tests virtual time stands still
// while a goroutine waits for one.
package locks

import (
	"context"
	"sync"
)

// Set has a lock for each key. It never forgets a key, so keys must not come from a request. The zero value is ready.
type Set struct {
	byKey sync.Map // a channel with capacity 1, which has an element while the key is locked
}

// Lock locks a key until the caller calls unlock.
func (s *Set) Lock(key string) (unlock func()) {
	unlock, _ = s.LockContext(context.Background(), key) // only the end of the context is an error
	return unlock
}

// LockContext is like Lock, but returns the error of ctx if that ends first.
func (s *Set) LockContext(ctx context.Context, key string) (unlock func(), err error) {
	stored, _ := s.byKey.LoadOrStore(key, make(chan struct{}, 1))
	held := stored.(chan struct{})

	select {
	case held <- struct{}{}:
		return func() { <-held }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
