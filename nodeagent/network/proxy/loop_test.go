//go:build linux

package proxy

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// fakeKernel stores rules like the real kernel, and can be made to fail.
type fakeKernel struct {
	left     Ruleset // by an earlier run
	hasTable bool
	reading  time.Duration // how long it takes to read the table
	listing  time.Duration // how long it takes to list the connections
	sets     map[string]map[string]string
	failing  error
	modified chan struct{} // by another program, until the next check

	replaced, updated int
	swept             []bool // whether a UDP flow to gone was found stale, per sweep
	watch             chan struct{}
}

var gone = netip.MustParseAddrPort("10.244.2.9:8080")

func (k *fakeKernel) read() (Ruleset, bool, error) { return k.left, k.hasTable, nil }

func (k *fakeKernel) replace(rules Ruleset, _ settings) error {
	if k.failing != nil {
		return k.failing
	}

	k.replaced++
	k.hasTable = true
	k.sets = elementsOf(contents(rules, testNode.ranges))

	return nil
}

func (k *fakeKernel) update(d delta) error {
	if k.failing != nil {
		return k.failing
	}

	k.updated++
	applyElements(nil, k.sets, d.changesIn(testNode.ranges))

	return nil
}

func (k *fakeKernel) exists() (bool, error) { return k.hasTable, nil }

func (k *fakeKernel) intact(rules Ruleset) (bool, error) {
	time.Sleep(k.reading)

	select {
	case <-k.modified:
		return false, nil
	default:
	}

	return equalElements(k.sets, elementsOf(contents(rules, testNode.ranges))), nil
}

func (k *fakeKernel) sweep(frontends frontendSet, readRules func() Ruleset) (int, error) {
	time.Sleep(k.listing)

	if k.failing != nil {
		return 0, k.failing
	}

	stale := newStaleFilter(frontends, readRules())
	k.swept = append(k.swept, stale(flow{UDP, netip.MustParseAddrPort("10.96.0.10:53"), gone, false, false}))

	return 0, nil
}

// loop runs a proxy with a fake kernel in virtual time.
func loop(t *testing.T, k *fakeKernel, do func(p *Proxy, applied *[]int64)) {
	synctest.Test(t, func(t *testing.T) {
		var applied []int64
		p := newProxy(Config{
			Pods:     testNode.pods,
			Subnet:   testNode.subnet,
			Services: testNode.services,
			Applied: func(_ context.Context, revision int64) error {
				applied = append(applied, revision)
				return nil
			},
		}, k)
		k.watch = make(chan struct{})
		k.modified = make(chan struct{}, 1)

		p.watch = func(ctx context.Context, do func()) error {
			for {
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-k.watch:
					do()
				}
			}
		}
		if err := p.inheritRules(); err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- p.Run(ctx) }()
		synctest.Wait()
		do(p, &applied)
		cancel()

		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

// pass advances virtual time. The lock orders the following actions of the loop after
// those of the test, for the race detector.
func pass(p *Proxy, d time.Duration) {
	p.mu.Lock()
	p.mu.Unlock() //nolint:staticcheck // see above
	time.Sleep(d)
	synctest.Wait()
}

func dnsService() *api.Service {
	s := &api.Service{}
	s.Meta.Namespace = "shop"
	s.Meta.Name = "dns"
	s.Effective = api.ServiceSpec{
		App:   "dns",
		IP:    "10.96.0.10",
		Ports: map[string]api.ServicePort{"dns": {Port: 53, Protocol: "udp"}},
	}

	return s
}

func dnsEndpoints(pods ...netip.AddrPort) *api.Endpoints {
	e := &api.Endpoints{}

	e.Meta.Namespace = "shop"
	e.Meta.Name = "dns-0"
	e.Spec.Service = "dns"
	for _, pod := range pods {
		e.Spec.Addresses = append(e.Spec.Addresses, api.Endpoint{
			IP:    pod.Addr().String(),
			Ports: map[string]int{"dns": int(pod.Port())},
		})
	}

	return e
}

var (
	pod1 = netip.MustParseAddrPort("10.244.1.2:8080")
	pod2 = netip.MustParseAddrPort("10.244.1.3:8080")
)

func put(e *api.Endpoints, revision int64) EndpointsEvent {
	return EndpointsEvent{Type: api.EventPut, Revision: revision, Object: e}
}

func bookmark(revision int64) EndpointsEvent {
	return EndpointsEvent{Type: api.EventBookmark, Revision: revision}
}

func TestFirstRunRejectsUntilServicesAreKnown(t *testing.T) {
	k := &fakeKernel{}
	loop(t, k, func(p *Proxy, applied *[]int64) {
		if k.replaced != 1 || len(k.sets) != 0 {
			t.Fatalf("replaced %d times with the sets %v, want once without elements", k.replaced, k.sets)
		}

		p.Endpoints(put(dnsEndpoints(pod1), 5)) // no Reset: the list may be incomplete
		synctest.Wait()

		if k.replaced != 1 || k.updated != 0 || len(*applied) > 0 {
			t.Fatalf("before the services are known: replaced %d and updated %d times, applied %v; want 1, 0 and none",
				k.replaced, k.updated, *applied)
		}
	})
}

func TestAppliedFollowsTheKernel(t *testing.T) {
	k := &fakeKernel{}
	loop(t, k, func(p *Proxy, applied *[]int64) {
		p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(pod1)}, 7)
		synctest.Wait()

		if !slices.Equal(*applied, []int64{7}) || len(k.sets["random12"]) != 12 {
			t.Fatalf("applied %v with the sets %v, want [7] with 12 slots", *applied, k.sets)
		}

		k.failing = errors.New("no memory")
		p.Endpoints(put(dnsEndpoints(pod2), 8))
		p.Endpoints(bookmark(8))
		synctest.Wait()

		if len(*applied) != 1 {
			t.Fatalf("applied %v although the kernel refused, want [7]", *applied)
		}

		k.failing = nil
		pass(p, nft.RetryDelay)

		if !slices.Equal(*applied, []int64{7, 8}) || k.replaced != 3 {
			t.Fatalf("after the recovery: applied %v and replaced %d times, want [7 8] and 3", *applied, k.replaced)
		}

		// Without a change of services, everything up to 9 is applied.
		p.Endpoints(bookmark(9))
		synctest.Wait()

		if !slices.Equal(*applied, []int64{7, 8, 9}) || k.updated != 0 {
			t.Fatalf("applied %v and updated %d times, want [7 8 9] and 0", *applied, k.updated)
		}

		// A transaction may change the endpoints of several services.
		p.Endpoints(put(dnsEndpoints(pod1), 10))
		synctest.Wait()

		if len(*applied) != 3 || k.updated != 1 {
			t.Fatalf("applied %v before all changes of revision 10 had arrived, updated %d times", *applied, k.updated)
		}
	})
}

func TestOnlyTheNewestRevisionIsReportedAgain(t *testing.T) {
	k := &fakeKernel{}
	loop(t, k, func(p *Proxy, applied *[]int64) {
		var down atomic.Bool
		down.Store(true)
		p.cfg.Applied = func(_ context.Context, revision int64) error {
			if down.Load() {
				return errors.New("no server")
			}

			*applied = append(*applied, revision)

			return nil
		}
		p.Reset([]*api.Service{dnsService()}, nil, 7)

		for revision := range int64(5) {
			synctest.Wait()
			p.Endpoints(put(dnsEndpoints(pod1, pod2), 10+revision))
			p.Endpoints(bookmark(10 + revision))
		}

		synctest.Wait()
		down.Store(false)
		pass(p, 2*retryDelay)

		if !slices.Equal(*applied, []int64{14}) {
			t.Fatalf("applied %v, want [14]", *applied)
		}
	})
}

func TestModifiedTableIsReplaced(t *testing.T) {
	k := &fakeKernel{}
	loop(t, k, func(p *Proxy, _ *[]int64) {
		p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(pod1)}, 7)
		synctest.Wait()
		was := k.replaced
		k.watch <- struct{}{}
		synctest.Wait()

		if k.replaced != was {
			t.Fatal("an intact table was replaced")
		}

		k.modified <- struct{}{}
		k.watch <- struct{}{}
		synctest.Wait()

		if k.replaced != was+1 {
			t.Fatal("a modified table was not replaced")
		}

		k.modified <- struct{}{} // without an event
		pass(p, nft.CheckInterval)

		if k.replaced != was+2 {
			t.Fatal("a modified table was not found")
		}
	})
}

// A restart of nftables.service deletes all rules, and may happen twice in a row. The
// same applies to damage to a part of the table.
func TestSecondDamageIsRepairedSoon(t *testing.T) {
	const reading = 2 * time.Second // on a slow machine
	for what, damage := range map[string]func(k *fakeKernel){
		"flush of all rules": func(k *fakeKernel) {
			k.hasTable = false
			k.sets = nil
		},
		"flush of a map": func(k *fakeKernel) { clear(k.sets["random12"]) },
	} {
		t.Run(what, func(t *testing.T) {
			k := &fakeKernel{reading: reading}
			loop(t, k, func(p *Proxy, _ *[]int64) {
				p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(pod1)}, 7)
				synctest.Wait()

				for range 3 {
					was := k.replaced
					damage(k)
					k.watch <- struct{}{}
					pass(p, 2*reading)

					if k.replaced != was+1 {
						t.Errorf("repaired %d times within %s, want once", k.replaced-was, 2*reading)
					}

					pass(p, time.Second)
				}
			})
		})
	}
}

func TestLostPodIsSwept(t *testing.T) {
	k := &fakeKernel{}
	loop(t, k, func(p *Proxy, _ *[]int64) {
		p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(gone, pod1)}, 7)
		pass(p, time.Second)
		p.Endpoints(put(dnsEndpoints(gone, pod1, pod2), 8)) // one more: nothing can be stale
		pass(p, time.Second)
		p.Endpoints(put(dnsEndpoints(pod1, pod2), 9))
		pass(p, time.Second)

		if !slices.Equal(k.swept, []bool{false, true}) {
			t.Fatalf("got the sweeps %v, want [false true]", k.swept)
		}

		s := dnsService()
		p.Service(ServiceEvent{Type: api.EventDelete, Object: s})
		pass(p, time.Second)

		if !slices.Equal(k.swept, []bool{false, true, true}) {
			t.Fatalf("after the service is gone: got the sweeps %v, want [false true true]", k.swept)
		}
	})
}

func TestServiceThatWasDeletedWithoutAnAgentIsSwept(t *testing.T) {
	left := planner{}.planService(dnsService(), []*api.Endpoints{dnsEndpoints(gone)}, nil)
	k := &fakeKernel{hasTable: true, left: left}
	loop(t, k, func(p *Proxy, _ *[]int64) {
		p.Reset(nil, nil, 7)
		pass(p, time.Second)

		if !slices.Equal(k.swept, []bool{true}) {
			t.Errorf("got the sweeps %v, want [true]", k.swept)
		}
	})
}

func TestDeletedServiceIsSweptAfterAFailure(t *testing.T) {
	for _, failingStep := range []string{"update", "sweep"} {
		k := &fakeKernel{}
		loop(t, k, func(p *Proxy, _ *[]int64) {
			p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(gone)}, 7)
			pass(p, time.Second)

			if failingStep == "update" {
				k.failing = errors.New("no memory")
			}

			p.Service(ServiceEvent{Type: api.EventDelete, Object: dnsService()})
			synctest.Wait()

			k.failing = errors.New("no memory")
			pass(p, time.Second)

			k.failing = nil
			pass(p, time.Minute)

			if !slices.Equal(k.swept, []bool{false, true}) {
				t.Errorf("after a failed %s: got the sweeps %v, want [false true]", failingStep, k.swept)
			}
		})
	}
}

// The pod is added before the sweep starts, or while it lists the connections.
func TestSweepKeepsAPodThatWasAddedMeanwhile(t *testing.T) {
	for _, delay := range []time.Duration{sweepPause / 2, 2 * sweepPause} {
		k := &fakeKernel{listing: 2 * sweepPause}
		loop(t, k, func(p *Proxy, _ *[]int64) {
			p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(pod1)}, 7)
			pass(p, delay)
			p.Endpoints(put(dnsEndpoints(gone, pod1), 8))
			pass(p, time.Second)

			if !slices.Equal(k.swept, []bool{false}) {
				t.Errorf("added after %s: got the sweeps %v, want [false]", delay, k.swept)
			}
		})
	}
}

// The rules of the previous agent stay until the services are known. After that, only
// slots move that must.
func TestRestartKeepsSlots(t *testing.T) {
	f := Frontend{netip.MustParseAddr("10.96.0.10"), UDP, 53}

	slots := make([]netip.AddrPort, 12)
	for i := range slots {
		slots[i] = []netip.AddrPort{pod1, gone}[i/6] // not the order of a first plan
	}

	k := &fakeKernel{hasTable: true, left: Ruleset{f: {Slots: slots}}}
	loop(t, k, func(p *Proxy, _ *[]int64) {
		if k.replaced != 0 {
			t.Fatal("the table of the previous agent was replaced before the services were known")
		}

		p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(pod1, pod2)}, 8)
		synctest.Wait()

		for i, pod := range p.rules[f].Slots {
			if want := []netip.AddrPort{pod1, pod2}[i/6]; pod != want {
				t.Errorf("slot %d: got %s, want %s", i, pod, want)
			}
		}

		was := maps.Clone(k.sets["random12"])
		// as another server lists them
		p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints(pod2, pod1)}, 9)
		synctest.Wait()

		if k.replaced != 1 || k.updated != 0 || !maps.Equal(was, k.sets["random12"]) {
			t.Errorf("without a change: replaced %d and updated %d times, want 1 and 0", k.replaced, k.updated)
		}
	})
}

// If an agent ends between a change and saving it, the rules in the kernel are newer than
// the services on disk. They stay until a server sends the current services or another
// program deletes them.
func TestKernelRulesAreNewerThanSavedServices(t *testing.T) {
	newer := planner{}.planService(dnsService(), []*api.Endpoints{dnsEndpoints(pod1, pod2)}, nil)
	left := func() *fakeKernel {
		return &fakeKernel{hasTable: true, left: newer, sets: elementsOf(contents(newer, testNode.ranges))}
	}
	for name, tc := range map[string]struct {
		then func(k *fakeKernel, p *Proxy)
		want int // replaced
	}{
		"nothing else is known":   {func(*fakeKernel, *Proxy) {}, 0},
		"another table changes":   {func(k *fakeKernel, p *Proxy) { k.watch <- struct{}{} }, 0},
		"the table is flushed":    {func(k *fakeKernel, p *Proxy) { clear(k.sets); k.watch <- struct{}{} }, 1},
		"a server sends services": {func(k *fakeKernel, p *Proxy) { p.Reset([]*api.Service{dnsService()}, nil, 9) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			k := left()
			loop(t, k, func(p *Proxy, applied *[]int64) {
				p.Reset([]*api.Service{dnsService()}, []*api.Endpoints{dnsEndpoints()}, 0)
				synctest.Wait()

				if k.replaced != 0 || len(*applied) > 0 {
					t.Errorf("got %d replacements and the revisions %v, want none", k.replaced, *applied)
				}

				tc.then(k, p)
				pass(p, time.Minute)

				if k.replaced != tc.want {
					t.Errorf("replaced %d times, want %d", k.replaced, tc.want)
				}
			})
		})
	}
}

// A node falls silent after a restart of the agent without a server. The disk has older pods of the other services.
func TestChangeWithoutServerKeepsOtherInheritedRules(t *testing.T) {
	dns := Frontend{netip.MustParseAddr("10.96.0.10"), UDP, 53}
	outdated := Frontend{netip.MustParseAddr("10.96.0.11"), UDP, 53}
	unsaved := Frontend{netip.MustParseAddr("10.96.0.12"), UDP, 53}

	primary := dnsService()
	primary.Meta.Name = "primary"
	primary.Effective.IP = outdated.IP.String()

	formerPrimary := dnsEndpoints(pod1)
	formerPrimary.Spec.Service = "primary"

	left := planner{}.planService(dnsService(), []*api.Endpoints{dnsEndpoints(pod1, gone)}, nil)
	left[outdated] = Balance{Slots: slices.Repeat([]netip.AddrPort{pod2}, 12)}
	left[unsaved] = left[outdated]

	k := &fakeKernel{hasTable: true, left: left, sets: elementsOf(contents(left, testNode.ranges))}
	loop(t, k, func(p *Proxy, applied *[]int64) {
		p.Reset([]*api.Service{dnsService(), primary}, []*api.Endpoints{dnsEndpoints(pod1, gone), formerPrimary}, 0)
		p.Endpoints(put(dnsEndpoints(pod1), 0))
		pass(p, time.Second)

		rules := p.copyRules()
		if rules[dns].hasPod(gone) || !rules[dns].hasPod(pod1) || !slices.Equal(k.swept, []bool{true}) {
			t.Errorf("got %s and the sweeps %v, want only %s, and no flow to %s", rules[dns], k.swept, pod1, gone)
		}

		if !rules[outdated].equal(left[outdated]) || !rules[unsaved].equal(left[unsaved]) || len(*applied) > 0 {
			t.Errorf("got the revisions %v and\n%swant none, and the other rules as before", *applied, rules)
		}

		p.Reset([]*api.Service{dnsService()}, nil, 7)
		synctest.Wait()

		if rules := p.copyRules(); len(rules) != 1 {
			t.Errorf("with a server: got\n%swant only the frontend of its service", rules)
		}
	})
}

func TestSeveralFrontendsNeedOneSweep(t *testing.T) {
	service := dnsService()
	service.Effective.Ports["tcp"] = api.ServicePort{Port: 53, Protocol: "tcp"}

	k := &fakeKernel{}
	loop(t, k, func(p *Proxy, _ *[]int64) {
		p.Reset([]*api.Service{service}, []*api.Endpoints{dnsEndpoints(pod1)}, 7)
		pass(p, time.Second)

		if len(k.swept) != 1 {
			t.Errorf("got %d sweeps, want 1", len(k.swept))
		}
	})
}
