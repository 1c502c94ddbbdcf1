// Package locks serializes the work on pods, containers and images by their names.
package locks

import "sync"

// Named has a mutex for each name in use.
type Named struct {
	mu    sync.Mutex
	locks map[string]*namedLock
}

type namedLock struct {
	sync.Mutex
	users int // that hold the lock or wait for it
}

// Lock locks a name until the caller calls unlock.
func (l *Named) Lock(name string) (unlock func()) {
	l.mu.Lock()
	if l.locks == nil {
		l.locks = map[string]*namedLock{}
	}

	entry := l.locks[name]
	if entry == nil {
		entry = &namedLock{}
		l.locks[name] = entry
	}

	entry.users++
	l.mu.Unlock()

	entry.Lock()

	return func() {
		entry.Unlock()

		l.mu.Lock()
		defer l.mu.Unlock()

		entry.users--
		if entry.users == 0 {
			delete(l.locks, name)
		}
	}
}
