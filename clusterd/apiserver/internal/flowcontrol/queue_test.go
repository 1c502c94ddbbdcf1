package flowcontrol

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// TestInvariants checks the invariants of Queue after any sequence of requests.
func TestInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		slots := rapid.IntRange(1, 8).Draw(t, "slots")
		q := New(Config{
			Slots:           slots,
			SlotsPerClient:  rapid.IntRange(1, slots).Draw(t, "slots_per_client"),
			QueuedPerClient: rapid.IntRange(1, 6).Draw(t, "queued_per_client"),
		})
		type entry struct {
			client string
			*request
		}
		var open []entry
		hasStarted := func(r *request) bool {
			select {
			case <-r.started:
				return true
			default:
				return false
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"enqueue": func(t *rapid.T) {
				name := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "client")
				waiting := 0
				if c := q.clients[name]; c != nil {
					waiting = len(c.waiting)
				}

				r := q.enqueue(name, rapid.IntRange(0, 10).Draw(t, "slots"))
				if accepted := r != nil; accepted != (waiting < q.cfg.QueuedPerClient) {
					t.Fatalf("accepted = %t with %d requests waiting, the limit is %d",
						accepted, waiting, q.cfg.QueuedPerClient)
				}

				if r != nil {
					open = append(open, entry{name, r})
				}
			},
			"release": func(t *rapid.T) {
				if len(open) == 0 {
					t.Skip("no request is open")
				}

				i := rapid.IntRange(0, len(open)-1).Draw(t, "request")
				q.release(open[i].client, open[i].request)
				open = slices.Delete(open, i, i+1)
			},
			"": func(t *rapid.T) {
				inUse := 0
				queued := 0
				byClient := map[string]int{}
				for _, r := range open {
					if !hasStarted(r.request) {
						queued++
						continue
					}

					inUse += r.slots
					byClient[r.client] += r.slots
					if slices.ContainsFunc(open, func(o entry) bool {
						return o.client == r.client && o.arrival < r.arrival && !hasStarted(o.request)
					}) {
						t.Fatalf("a request of %s started before an earlier one", r.client)
					}
				}

				if inUse != q.inUse || inUse > q.cfg.Slots || queued != q.queued {
					t.Fatalf("%d slots are in use and %d requests wait; the queue counts %d of %d and %d",
						inUse, queued, q.inUse, q.cfg.Slots, q.queued)
				}

				for name, n := range byClient {
					if n > q.cfg.SlotsPerClient {
						t.Fatalf("%s uses %d slots, the limit is %d", name, n, q.cfg.SlotsPerClient)
					}
				}

				if got, want := q.next(), slowNext(q); got != want {
					t.Fatalf("next client is %+v, want %+v", got, want)
				}

				if c := q.next(); c != nil && q.inUse+c.waiting[0].slots <= q.cfg.Slots {
					t.Fatal("the next request waits although its slots are free")
				}

				for name, c := range q.clients {
					if c.inUse == 0 && len(c.waiting) == 0 {
						t.Fatalf("client %s has no requests and is still stored", name)
					}
				}
			},
		})
	})
}

// slowNext returns what Queue.next has to return, by looking at all clients.
func slowNext(q *Queue) (next *client) {
	start := func(c *client) uint64 { return max(c.nextTime, q.virtualTime) }
	for _, c := range q.clients {
		if len(c.waiting) == 0 || c.inUse+c.waiting[0].slots > q.cfg.SlotsPerClient {
			continue
		}

		if next == nil || cmp.Or(cmp.Compare(start(c), start(next)), cmp.Compare(c.arrival(), next.arrival())) < 0 {
			next = c
		}
	}

	return next
}

// TestFloodDelaysNobodyElse floods the queue with lists of eight clients. Another
// client must wait no longer than one list takes. Time is virtual.
func TestFloodDelaysNobodyElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = 40 * time.Millisecond // of a list, which uses 8 slots
		q := New(Config{Slots: 128, SlotsPerClient: 32, QueuedPerClient: 4000})
		var wg sync.WaitGroup
		for i := range 8000 {
			wg.Go(func() {
				release, err := q.Acquire(t.Context(), fmt.Sprint("user:flood", i%8), 8)
				if err != nil {
					return // it waited for QueueTimeout
				}

				time.Sleep(work)
				release()
			})
		}

		var waits []time.Duration
		for range 100 {
			time.Sleep(7 * time.Millisecond)
			began := time.Now()

			release, err := q.Acquire(t.Context(), "user:other", 1)
			if err != nil {
				t.Fatal(err)
			}

			waits = append(waits, time.Since(began))
			release()
		}

		slices.Sort(waits)

		if p99 := waits[len(waits)*99/100]; p99 > work {
			t.Errorf("the other client waits %s at the 99th percentile, want at most %s", p99, work)
		}

		if queued := q.Stats().Queued; queued < 1000 {
			t.Errorf("only %d requests of the flood wait, want at least 1000", queued)
		}

		wg.Wait()

		if s := q.Stats(); s.InUse != 0 || s.Queued != 0 || s.Rejected == 0 || len(q.clients) != 0 {
			t.Errorf("after the flood: %+v and %d clients, want none of either but some rejected", s, len(q.clients))
		}
	})
}

// BenchmarkAcquire measures what the queue adds to a request, alone and while a
// thousand other clients wait.
func BenchmarkAcquire(b *testing.B) {
	for _, others := range []int{0, 1000} {
		b.Run(fmt.Sprint(others, "-waiting"), func(b *testing.B) {
			q := New(Config{Slots: 128, SlotsPerClient: 32, QueuedPerClient: 256})
			if others > 0 {
				q.inUse = q.cfg.Slots
			}

			for i := range others {
				q.enqueue(fmt.Sprint("user:", i), 1)
			}

			b.ReportAllocs()

			for b.Loop() {
				q.mu.Lock()
				r := q.enqueue("user:me", 1)
				q.mu.Unlock()
				q.release("user:me", r)
			}
		})
	}
}
