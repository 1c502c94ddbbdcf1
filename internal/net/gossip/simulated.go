package gossip

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Simulated is a Source with members that are set by its user. It is for tests and
// simulated nodes.
type Simulated struct {
	changed wait.Signal

	mu      sync.Mutex
	members map[string]Member
}

// NewSimulated returns a Source without members.
func NewSimulated() *Simulated {
	return &Simulated{changed: wait.NewSignal(), members: map[string]Member{}}
}

// Set adds the member name, or changes its state to s.
func (f *Simulated) Set(name string, s State) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.members[name].State != s {
		f.members[name] = Member{Name: name, State: s, Since: time.Now()}
	}

	f.changed.Notify()
}

// Members implements Source.
func (f *Simulated) Members() []Member {
	f.mu.Lock()
	defer f.mu.Unlock()

	return slices.SortedFunc(maps.Values(f.members), func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
}

// Changes implements Source.
func (f *Simulated) Changes() <-chan struct{} { return f.changed }
