package server

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
)

// fakeGossip is a gossip.Source whose members a test sets.
type fakeGossip struct {
	changed wait.Signal

	mu      sync.Mutex
	members map[string]gossip.Member
}

// newFakeGossip returns a gossip.Source without members.
func newFakeGossip() *fakeGossip {
	return &fakeGossip{changed: wait.NewSignal(), members: map[string]gossip.Member{}}
}

// Set adds the member name, or changes its state to s.
func (f *fakeGossip) Set(name string, s gossip.State) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.members[name].State != s {
		f.members[name] = gossip.Member{Name: name, State: s, Since: time.Now()}
	}

	f.changed.Notify()
}

// Members implements gossip.Source.
func (f *fakeGossip) Members() []gossip.Member {
	f.mu.Lock()
	defer f.mu.Unlock()

	return slices.SortedFunc(maps.Values(f.members), func(a, b gossip.Member) int {
		return cmp.Compare(a.Name, b.Name)
	})
}

// Changes implements gossip.Source.
func (f *fakeGossip) Changes() <-chan struct{} { return f.changed }

func TestFakeGossip(t *testing.T) {
	f := newFakeGossip()
	f.Set("w1", gossip.Alive)
	f.Set("w2", gossip.Alive)
	f.Set("w1", gossip.Dead)

	var got []string
	for _, m := range f.Members() {
		got = append(got, m.Name+"="+string(m.State))
	}

	if want := []string{"w1=dead", "w2=alive"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
