// Package locks has locks by key, for holders that wait for requests or programs.
//
// A sync.Mutex does not fit those: a context cannot end the wait for it, and in tests virtual time stands still
// while a goroutine waits for one.
package locks

import (
	"context"
	"sync"
)

// Set has a lock for each key in use. The zero value is ready.
type Set struct {
	mu    sync.Mutex
	byKey map[string]*lock
}

type lock struct {
	held  chan struct{} // has an element while the key is locked
	users int           // that hold the lock or wait for it
}

// Lock locks a key until the caller calls unlock.
func (s *Set) Lock(key string) (unlock func()) {
	unlock, _ = s.LockContext(context.Background(), key) // only the end of the context is an error
	return unlock
}

// LockContext is like Lock, but returns the error of ctx if that ends first.
func (s *Set) LockContext(ctx context.Context, key string) (unlock func(), err error) {
	l := s.addUser(key)

	select {
	case l.held <- struct{}{}:
		return func() {
			<-l.held
			s.removeUser(key)
		}, nil
	case <-ctx.Done():
		s.removeUser(key)
		return nil, ctx.Err()
	}
}

func (s *Set) addUser(key string) *lock {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byKey == nil {
		s.byKey = map[string]*lock{}
	}

	if s.byKey[key] == nil {
		s.byKey[key] = &lock{held: make(chan struct{}, 1)}
	}

	s.byKey[key].users++

	return s.byKey[key]
}

func (s *Set) removeUser(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.byKey[key].users--
	if s.byKey[key].users == 0 {
		delete(s.byKey, key)
	}
}
