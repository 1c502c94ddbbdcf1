package state

import (
	"maps"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// contestedKeys are the store keys that caused conflicts with other servers a short time ago. The Committer commits a
// group of writes in one transaction, so one conflict makes all of them wait for another attempt. Writes that read a
// contested key therefore form groups of their own.
type contestedKeys struct {
	mu      sync.Mutex
	expires map[string]time.Time // by key; nil if no key is contested
	last    time.Time            // when the last key expires
}

// contestedTime is how long a key counts as contested after a conflict.
const contestedTime = 2 * time.Second

// add adds the keys of failed comparisons.
func (c *contestedKeys) add(failed []store.Compare) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := time.Now()
	maps.DeleteFunc(c.expires, func(_ string, expires time.Time) bool { return !now.Before(expires) })

	if c.expires == nil {
		c.expires = map[string]time.Time{}
	}

	c.last = now.Add(contestedTime)
	for _, f := range failed {
		c.expires[f.Key] = c.last
	}
}

// includesAny reports whether one of the keys is contested. Each write calls it, so it looks
// at the keys only within contestedTime after a conflict.
func (c *contestedKeys) includesAny(reads map[string]int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.expires == nil {
		return false
	}

	now := time.Now()
	if !now.Before(c.last) {
		c.expires = nil
		return false
	}

	for key := range reads {
		if now.Before(c.expires[key]) {
			return true
		}
	}

	return false
}
