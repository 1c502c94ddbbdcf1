package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// pacedStore delays each transaction, as a disk does, so that writes wait
// and are committed together.
type pacedStore struct {
	store.Store
	extra   time.Duration // for a transaction, as to a distant leader
	commits atomic.Int64
	// refuse returns why a transaction is not written, or nil. It may wait for ctx, as a
	// store does that does not answer.
	refuse func(ctx context.Context, txn store.Txn) error
}

func (p *pacedStore) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	p.commits.Add(1)
	time.Sleep(5*time.Millisecond + p.extra)

	if p.refuse != nil {
		if err := p.refuse(ctx, txn); err != nil {
			return 0, err
		}
	}

	return p.Store.Commit(ctx, txn)
}

// inPacedBubble runs f with a server over a pacedStore.
func inPacedBubble(t *testing.T, f func(t *testing.T, s *Server, st *pacedStore)) {
	synctest.Test(t, func(t *testing.T) {
		st := &pacedStore{Store: store.NewMemory()}
		s, stop := run(t, Config{Store: st})
		defer s.Close()
		defer stop()

		synctest.Wait()
		f(t, s, st)
	})
}

// together calls f for 0 to n-1 at once and returns the HTTP status codes.
func together(n int, f func(i int) (code int, body string)) map[int]int {
	codes := make([]int, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { codes[i], _ = f(i) })
	}

	wg.Wait()

	sum := map[int]int{}
	for _, code := range codes {
		sum[code]++
	}

	return sum
}

const configBody = `{"spec":{"data":{"k":"v"}}}`

// TestWritesAreCommittedTogether checks that writes that wait share a transaction, and do not
// conflict with each other.
func TestWritesAreCommittedTogether(t *testing.T) {
	inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
		before := st.commits.Load()

		codes := together(100, func(i int) (int, string) {
			return call(s, ann, "PUT", fmt.Sprintf("/v1/namespaces/default/configs/c%d", i), configBody)
		})
		if codes[http.StatusCreated] != 100 {
			t.Errorf("got the counts %v by status code, want only successes", codes)
		}

		if n := st.commits.Load() - before; n > 5 {
			t.Errorf("100 writes took %d transactions, want at most 5", n)
		}

		if _, n := s.committer.Transactions(); n > 0 {
			t.Errorf("got %d conflicts, want none", n)
		}
	})
}

// TestGroupedWritesSeeEachOther checks that only as many writes succeed as fit together,
// although each would fit alone.
func TestGroupedWritesSeeEachOther(t *testing.T) {
	for name, tc := range map[string]struct {
		prepare []string // method, path and body
		write   func(s *Server, i int) (int, string)
		fit     int
	}{
		"quota of a namespace": {
			[]string{"PUT", "/v1/namespaces/small", `{"spec":{"quota":{"replicas":3}}}`},
			func(s *Server, i int) (int, string) {
				return call(s, ann, "PUT", fmt.Sprintf("/v1/namespaces/small/apps/a%d", i),
					`{"spec":{"image":"a:1","replicas":1}}`)
			}, 3,
		},
		"node port": {
			nil,
			func(s *Server, i int) (int, string) {
				return call(s, ann, "PUT", fmt.Sprintf("/v1/namespaces/default/services/s%d", i),
					`{"spec":{"app":"a","ports":{"http":{"port":80,"node_port":30080}}}}`)
			}, 1,
		},
		"name": {
			nil,
			func(s *Server, i int) (int, string) {
				return call(s, ann, "PUT", "/v1/namespaces/default/configs/one", configBody, "If-None-Match", "*")
			}, 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
				if p := tc.prepare; p != nil {
					if code, body := call(s, ann, p[0], p[1], p[2]); code >= 300 {
						t.Fatalf("%s %s: got %d %s, want success", p[0], p[1], code, body)
					}
				}

				codes := together(20, func(i int) (int, string) { return tc.write(s, i) })
				if codes[http.StatusCreated] != tc.fit || codes[http.StatusConflict] != 20-tc.fit {
					t.Errorf("answers: %v, want %d created and the others in conflict", codes, tc.fit)
				}
			})
		})
	}
}

// TestGroupedWritesHideNothing checks that a watcher sees each generation and each deletion,
// also when many writes of an object wait together.
func TestGroupedWritesHideNothing(t *testing.T) {
	for seed := range countSeeds(t) {
		inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
			configs := client.Of(client.InProcess(s.InProcess(system)), api.Configs)
			ctx, cancel := context.WithCancel(t.Context())
			var watch sync.WaitGroup
			watch.Go(func() {
				seen := map[string]api.Meta{}
				for ev, err := range client.Watch(ctx, configs, "default", nil, 0) {
					if err != nil {
						return
					}

					if ev.Type == api.EventBookmark {
						continue
					}

					m := ev.Object.Meta
					previous, known := seen[m.Name]
					isNext := m.Generation == 1
					if known {
						isNext = m.UID == previous.UID && m.Generation <= previous.Generation+1
					}

					switch {
					case ev.Type == api.EventDelete:
						delete(seen, m.Name)
						continue
					case !isNext:
						t.Errorf("%s is %s at generation %d after %s at %d",
							m.Name, m.UID, m.Generation, previous.UID, previous.Generation)
					}

					seen[m.Name] = m
				}
			})

			var writers sync.WaitGroup
			for w := range uint64(8) {
				writers.Go(func() {
					rng := rand.New(rand.NewPCG(seed, w))
					for i := range 30 {
						path := fmt.Sprintf("/v1/namespaces/default/configs/c%d", rng.IntN(3))
						if rng.IntN(3) == 0 {
							call(s, ann, "DELETE", path, "")
						} else {
							call(s, ann, "PUT", path, fmt.Sprintf(`{"spec":{"data":{"k":"%d-%d"}}}`, w, i))
						}
					}
				})
			}

			writers.Wait()
			synctest.Wait()
			cancel()
			watch.Wait()
		})
	}
}

// TestAnswersMatchTheirRevision checks that a client that follows an object from the revision of
// its answer misses no state of it, also when many statuses are written at once.
func TestAnswersMatchTheirRevision(t *testing.T) {
	inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
		put(t, s, "/v1/nodes/w1", `{"spec":{}}`, http.StatusCreated)

		bodies := make([]string, 20)
		codes := together(len(bodies), func(i int) (code int, _ string) {
			code, bodies[i] = call(s, system, "PUT", "/v1/nodes/w1/status",
				fmt.Sprintf(`{"status":{"allocatable":{"cpu":"%d"}}}`, i+1))

			return code, bodies[i]
		})
		if codes[http.StatusOK] != len(bodies) {
			t.Fatalf("got the counts %v by status code, want only successes", codes)
		}

		at := map[int64]string{}
		for _, body := range bodies {
			var n api.Node
			if err := json.Unmarshal([]byte(body), &n); err != nil {
				t.Fatal(err)
			}

			if other := at[n.Meta.Revision]; other != "" {
				t.Errorf("two states at one revision:\n%s%s", other, body)
			}

			at[n.Meta.Revision] = body
		}
	})
}

// TestRetriesInOneGroupWriteOnce checks that a client may send a write again while the first one
// still waits. All get the same answer.
func TestRetriesInOneGroupWriteOnce(t *testing.T) {
	inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
		bodies := make([]string, 20)
		codes := together(len(bodies), func(i int) (code int, _ string) {
			code, bodies[i] = call(
				s, ann, "PUT", "/v1/namespaces/default/configs/c", configBody, api.HeaderRequestID, "r1",
			)

			return code, bodies[i]
		})
		if codes[http.StatusCreated] != len(bodies) {
			t.Errorf("got the counts %v by status code, want only successes", codes)
		}

		for _, body := range bodies {
			if body != bodies[0] {
				t.Errorf("two answers:\n%s%s", body, bodies[0])
			}
		}
	})
}

// TestFailureOfOneWriteIsItsOwn checks that the others of its group are written.
func TestFailureOfOneWriteIsItsOwn(t *testing.T) {
	for name, tc := range map[string]struct {
		refuse func(context.Context, store.Txn) error
		fail   func(s *Server) (failed bool)
	}{
		"its plan panics": {fail: func(s *Server) (failed bool) {
			defer func() { failed = strings.Contains(fmt.Sprint(recover()), "a bug") }()

			_, _ = s.admission.Commit(context.Background(), state.Caller{Identity: ann}, func(*admission.Txn) error {
				panic("a bug")
			})

			return false
		}},
		"its client leaves": {fail: func(s *Server) bool {
			ctx, cancel := context.WithCancel(context.Background())
			cancel()
			_, err := s.admission.Commit(ctx, state.Caller{Identity: ann}, func(t *admission.Txn) error {
				t.Set(state.GuardPrefix+"x", nil)
				return nil
			})

			return err != nil
		}},
		"its fence does not exist": {fail: func(s *Server) bool {
			code, _ := call(
				s, ann, "PUT", "/v1/namespaces/default/configs/fenced", configBody, api.HeaderFence, "1000000",
			)

			return code == http.StatusPreconditionFailed
		}},
		"the store has no room for it": {
			refuse: func(_ context.Context, txn store.Txn) error {
				for _, op := range txn.Then {
					if strings.HasSuffix(op.Key, "/big") {
						return fmt.Errorf("commit: %w", store.ErrFull)
					}
				}

				return nil
			},
			fail: func(s *Server) bool {
				code, _ := call(s, ann, "PUT", "/v1/namespaces/default/configs/big", configBody)
				return code == http.StatusInsufficientStorage
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
				st.refuse = tc.refuse

				failed := false
				codes := together(20, func(i int) (int, string) {
					if i == 7 {
						failed = tc.fail(s)
						return 0, ""
					}

					return call(s, ann, "PUT", fmt.Sprintf("/v1/namespaces/default/configs/c%d", i), configBody)
				})
				if codes[http.StatusCreated] != 19 || !failed {
					t.Errorf("got the counts %v by status code and a failure: %t, want 19 created and one failure",
						codes, failed)
				}
			})
		})
	}
}

// TestContestedWritesDelayNobodyElse checks that unrelated writes do not wait while another server,
// closer to the leader, writes the same keys as this one all the time.
func TestContestedWritesDelayNobodyElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := store.NewMemory()
		set := must(keys.New("test"))(t)
		defer memory.Close()

		near, stop := run(t, Config{Name: "s1", Keys: set, Store: &pacedStore{Store: memory}})
		defer stop()

		far, stop := run(t, Config{
			Name:  "s2",
			Keys:  set,
			Store: &pacedStore{Store: memory, extra: 15 * time.Millisecond},
		})
		defer stop()

		synctest.Wait()
		put(t, near, "/v1/namespaces/small", `{"spec":{"quota":{"replicas":1000000}}}`, http.StatusCreated)
		ctx, cancel := context.WithCancel(t.Context())
		var contest sync.WaitGroup
		scale := func(s *Server, app string) {
			contest.Go(func() {
				for i := 1; ctx.Err() == nil; i++ {
					call(s, ann, "PUT", "/v1/namespaces/small/apps/"+app,
						fmt.Sprintf(`{"spec":{"image":"a:1","replicas":%d}}`, i))
				}
			})
		}
		scale(near, "near")

		for i := range 5 {
			scale(far, fmt.Sprint("far", i))
		}

		const bound = 500 * time.Millisecond
		var slowest atomic.Int64
		together(5, func(w int) (code int, _ string) {
			for i := 0; i < 40 && slowest.Load() < int64(bound); i++ {
				began := time.Now()
				call(far, ann, "PUT", fmt.Sprintf("/v1/namespaces/default/configs/c%d-%d", w, i), configBody)
				slowest.Store(max(slowest.Load(), int64(time.Since(began))))
			}

			return 0, ""
		})
		cancel()
		contest.Wait()
		took := time.Duration(slowest.Load())
		t.Logf("the slowest uncontested write took %s", took)

		if took > bound {
			t.Errorf("a write that nobody contests took %s, want at most %s", took, bound)
		}
	})
}

// TestDistantServersWriteContestedKeys checks that a distant server soon writes the keys that a server
// close to the leader writes all the time.
func TestDistantServersWriteContestedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := store.NewMemory()
		set := must(keys.New("test"))(t)
		defer memory.Close()

		var servers []*Server
		for i, extra := range []time.Duration{0, 15 * time.Millisecond, 40 * time.Millisecond} {
			s, stop := run(t, Config{
				Name:  fmt.Sprint("s", i+1),
				Keys:  set,
				Store: &pacedStore{Store: memory, extra: extra},
			})
			defer stop()

			servers = append(servers, s)
		}

		synctest.Wait()
		put(t, servers[0], "/v1/namespaces/small", `{"spec":{"quota":{"replicas":1000000}}}`, http.StatusCreated)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		var contest sync.WaitGroup
		for _, s := range servers {
			contest.Go(func() {
				written := 0
				slowest := time.Duration(0)
				for i := 1; ctx.Err() == nil; i++ {
					began := time.Now()

					code, body := call(s, ann, "PUT", "/v1/namespaces/small/apps/"+s.cfg.Name,
						fmt.Sprintf(`{"spec":{"image":"a:1","replicas":%d}}`, i))
					if code >= 300 {
						t.Errorf("write through %s: got %d %s, want success", s.cfg.Name, code, body)
					}

					written++
					slowest = max(slowest, time.Since(began))
				}

				t.Logf("%s: %d writes, the slowest took %s", s.cfg.Name, written, slowest)

				if slowest > time.Second {
					t.Errorf("a write of %s took %s, want at most 1s", s.cfg.Name, slowest)
				}
			})
		}

		contest.Wait()
	})
}

// TestLostTransactionDelaysNobodyElse checks that later writes do not wait for a transaction that gets
// no answer, as after the death of a leader.
func TestLostTransactionDelaysNobodyElse(t *testing.T) {
	inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
		var isLost atomic.Bool
		st.refuse = func(ctx context.Context, _ store.Txn) error {
			if !isLost.CompareAndSwap(false, true) {
				return nil
			}

			<-ctx.Done()

			return ctx.Err()
		}
		lost := make(chan int, 1)
		go func() {
			code, _ := call(s, ann, "PUT", "/v1/namespaces/default/configs/lost", configBody)
			lost <- code
		}()
		synctest.Wait()
		began := time.Now()

		code, body := call(s, ann, "PUT", "/v1/namespaces/default/configs/next", configBody)
		if code != http.StatusCreated {
			t.Errorf("the next write: got %d %s, want 201", code, body)
		}

		if took := time.Since(began); took > time.Second {
			t.Errorf("the next write took %s, want at most 1s", took)
		}

		if code := <-lost; code != http.StatusServiceUnavailable {
			t.Errorf("the lost write is answered with %d, want 503", code)
		}
	})
}
