//go:build linux

package dns

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// never is the delay of a dead server.
const never = time.Hour

// newDelayedUpstreams returns servers that answer with their address, 192.0.2.<index>, after their delay.
func newDelayedUpstreams(t *testing.T, delays []time.Duration) *upstreams {
	var servers []netip.AddrPort
	for i := range delays {
		servers = append(servers, netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), 53))
	}

	s := newServer(Config{})
	for range maxOvertaken {
		go finishOvertaken(t.Context(), s.overtaken) // synctest waits for it
	}

	synctest.Wait()

	u := s.newUpstreams(servers)
	u.exchange = func(ctx context.Context, _ string, server netip.AddrPort, query *dns.Msg) *dns.Msg {
		if wait.Sleep(ctx, delays[server.Addr().As4()[3]]) != nil {
			return nil
		}

		answer := new(dns.Msg).SetReply(query)
		answer.Answer = []dns.RR{newA(query.Question[0].Name, server.Addr())}
		answer.Answer[0].Header().Ttl = 0 // not cached

		return answer
	}

	return u
}

func checkForward(t *testing.T, u *upstreams, want string, wantDelay time.Duration) {
	t.Helper()

	start := time.Now()
	query := new(dns.Msg).SetQuestion("example.org.", dns.TypeA)
	got := text(u.forward(client{}, query, new(dns.Msg).SetReply(query), "udp", dns.MinMsgSize))

	if delay := time.Since(start); got != want || delay != wantDelay {
		t.Errorf("got %s after %s, want %s after %s", got, delay, want, wantDelay)
	}
}

func TestDeadServersCostTimeOnlyNowAndThen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delays := []time.Duration{never, never, never, never, time.Millisecond}
		u := newDelayedUpstreams(t, delays)
		checkForward(t, u, "NOERROR ; 192.0.2.4", 4*nextServerDelay+time.Millisecond)

		time.Sleep(forwardTimeout)
		checkForward(t, u, "NOERROR ; 192.0.2.4", time.Millisecond)

		time.Sleep(demotionPeriod)
		checkForward(t, u, "NOERROR ; 192.0.2.4", 4*nextServerDelay+time.Millisecond)
		checkForward(t, u, "NOERROR ; 192.0.2.4", time.Millisecond)

		time.Sleep(forwardTimeout)
		synctest.Wait()

		delays[0] = time.Millisecond

		time.Sleep(demotionPeriod)
		checkForward(t, u, "NOERROR ; 192.0.2.0", time.Millisecond)
	})
}

func TestDeadServersAreSkippedAfterTwoLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newDelayedUpstreams(t, []time.Duration{never, never, never, time.Millisecond})

		for _, delay := range []time.Duration{3 * nextServerDelay, 3 * nextServerDelay, 0} {
			checkForward(t, u, "NOERROR ; 192.0.2.3", delay+time.Millisecond)
		}

		time.Sleep(forwardTimeout)
	})
}

func TestSlowServerIsNotTakenForDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newDelayedUpstreams(t, []time.Duration{3 * time.Second, never})
		checkForward(t, u, "NOERROR ; 192.0.2.0", 3*time.Second)
	})
}

func TestSilentServersCauseServerFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checkForward(t, newDelayedUpstreams(t, []time.Duration{never, never}), "SERVFAIL", forwardTimeout)
	})
}

func TestOneSlowLookupDoesNotDemoteAServer(t *testing.T) {
	for name, delay := range map[string]time.Duration{"late answer": 2 * time.Second, "lost query": never} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				delays := []time.Duration{delay, time.Millisecond}
				u := newDelayedUpstreams(t, delays)
				checkForward(t, u, "NOERROR ; 192.0.2.1", nextServerDelay+time.Millisecond)
				synctest.Wait()

				delays[0] = time.Millisecond

				checkForward(t, u, "NOERROR ; 192.0.2.0", time.Millisecond)

				time.Sleep(forwardTimeout)
				checkForward(t, u, "NOERROR ; 192.0.2.0", time.Millisecond)
			})
		})
	}
}

// Equal queries wait for one upstream query, so one lost packet must not fail them all.
func TestLostQueryIsSentAgain(t *testing.T) {
	testkit.SkipIfShort(t, "it waits until a query is sent again")
	t.Parallel()

	var seen sync.Map
	s := start(t, serveUDP(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if _, isRepeated := seen.LoadOrStore(q.Id, true); isRepeated {
			replyWithAddress(w, q, "192.0.2.1")
		}
	}))

	reply := retryServerFailure(t, func() *dns.Msg { return exchange(t, s, "udp", "example.com.", dns.TypeA) })
	if got, want := text(reply), "NOERROR ; 192.0.2.1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
