//go:build linux

package reach

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// scenario is a pod's history with a clock.
type scenario struct {
	*history
	t         *testing.T
	now       time.Time
	listeners []netip.AddrPort
}

func newScenario(t *testing.T) *scenario {
	s := &scenario{t: t, now: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)}
	s.history = newHistory(Pod{
		Address:       netip.MustParseAddr("10.244.1.2"),
		ListListeners: func() []netip.AddrPort { return s.listeners },
	})

	return s
}

func (s *scenario) pass(d time.Duration) { s.now = s.now.Add(d) }

// connect records a SYN and the packets that follow it.
func (s *scenario) connect(to string, steps ...step) {
	for _, step := range append([]step{stepAttempt}, steps...) {
		s.recordPacket(packet{step: step, destination: netip.MustParseAddrPort(to)}, s.now)
	}
}

func (s *scenario) lookUp(name string, addresses ...string) {
	l := Lookup{Name: name}
	for _, a := range addresses {
		l.Addresses = append(l.Addresses, netip.MustParseAddr(a))
	}

	s.recordLookup(l, s.now)
}

func (s *scenario) list(hasExited bool) (lines []string) {
	for _, c := range s.report(s.now, hasExited) {
		lines = append(lines, strings.Join(strings.Fields(fmt.Sprintln(c.Failure, c.Name, c.Address, c.Port)), " "))
	}

	return lines
}

func (s *scenario) expect(hasExited bool, want ...string) {
	s.t.Helper()

	if got := s.list(hasExited); !slices.Equal(got, want) {
		s.t.Fatalf("got failures %q, want %q", got, want)
	}
}

const running, exited = false, true

func TestFailureLastsThroughBackoffUntilItWorks(t *testing.T) {
	s := newScenario(t)
	s.lookUp("db", "10.96.0.7")
	s.connect("10.96.0.7:5432", stepRefused)
	s.expect(running)

	for _, backoff := range []time.Duration{settleTime, time.Minute, memory} {
		s.pass(backoff)
		s.expect(running, "refused db 10.96.0.7 5432")
		s.connect("10.96.0.7:5432", stepRefused)
	}

	s.connect("10.96.0.7:5432", stepAccepted)
	s.expect(running)

	// A destination that fails again at once must not flap.
	s.connect("10.96.0.7:5432", stepRefused)
	s.pass(patience / 2)
	s.expect(running)
	s.pass(patience / 2)
	s.expect(running, "refused db 10.96.0.7 5432")
	s.pass(memory)
	s.expect(running)
}

func TestExitShowsTheFirstFailureUntilTheRestart(t *testing.T) {
	s := newScenario(t)
	s.connect("192.0.2.1:25")
	s.pass(time.Second)
	s.connect("192.0.2.1:5432", stepDenied)
	s.expect(exited, "denied 192.0.2.1 5432", "unanswered 192.0.2.1 25")
	s.pass(5 * time.Minute)
	s.expect(running, "denied 192.0.2.1 5432", "unanswered 192.0.2.1 25")
}

func TestWhatIsNoFailure(t *testing.T) {
	for name, happen := range map[string]func(*scenario){
		"a lost SYN": func(s *scenario) {
			s.connect("192.0.2.1:80")
			s.pass(time.Second)
			s.connect("192.0.2.1:80")
			s.expect(running)
			s.connect("192.0.2.1:80", stepAccepted)
		},
		"a lost SYN that is not repeated": func(s *scenario) { s.connect("192.0.2.1:80") },
		"answers among dropped packets": func(s *scenario) {
			s.connect("192.0.2.1:80", stepAttempt)
			s.forgetAttempts()
		},
		"the reset of an open connection": func(s *scenario) { s.connect("192.0.2.1:80", stepAccepted, stepRefused) },
		"another address of the name works": func(s *scenario) {
			s.lookUp("example.com", "2001:db8::1", "192.0.2.1")
			s.connect("[2001:db8::1]:80", stepUnreachable)
			s.connect("192.0.2.1:80", stepAccepted)
		},
		"localhost works with IPv4": func(s *scenario) {
			s.connect("[::1]:80", stepRefused)
			s.connect("127.0.0.1:80", stepAccepted)
		},
		"a sidecar starts": func(s *scenario) {
			s.pod.HasLocalClients = true
			s.connect("127.0.0.1:80", stepRefused)
			s.pass(patience / 2)
			s.expect(running)
			s.listeners = []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:80")}
		},
		"a name exists by now": func(s *scenario) {
			s.recordLookup(Lookup{Name: "db", Failure: api.ConnectionUnknown}, s.now)
			s.lookUp("db", "10.96.0.7")
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScenario(t)
			happen(s)
			s.pass(patience)
			s.expect(running)
			s.expect(exited)
		})
	}
}

func TestListenerOnIPv4DoesNotExcuseIPv6(t *testing.T) {
	s := newScenario(t)
	s.listeners = []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:80")}
	s.connect("[::1]:80", stepRefused)
	s.expect(exited, "refused localhost ::1 80")
}

func TestCrawlerIsBoundedAndQuiet(t *testing.T) {
	s := newScenario(t)
	s.connect("10.96.0.7:5432", stepRefused)
	s.pass(settleTime)

	for i := range 5000 {
		s.expect(running, "refused 10.96.0.7 5432")

		address := fmt.Sprintf("198.18.%d.%d", i/256, i%256)
		s.lookUp(fmt.Sprint("site", i), address)
		s.connect(address+":80", stepRefused)
		s.pass(20 * time.Millisecond)
	}

	if len(s.records) > maxTargets || len(s.names) > maxNames {
		t.Errorf("got %d targets and %d names, want at most %d and %d",
			len(s.records), len(s.names), maxTargets, maxNames)
	}
}

func TestFullTableCountsOnlyForAPodWithoutAnswers(t *testing.T) {
	s := newScenario(t)
	isFull := func() bool { return true }

	if got := s.listLimits(s.now, isFull); got != nil {
		t.Errorf("got %v for an idle pod, want no limit", got)
	}

	s.connect("192.0.2.1:80", stepAttempt)
	s.pass(answerTime)
	s.expect(running, "unanswered 192.0.2.1 80")

	want := []api.LimitHit{{Resource: api.LimitConnections, OfNode: true, Since: s.now}}
	if got := s.listLimits(s.now, isFull); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestTruncatedPacketsAreIgnored(t *testing.T) {
	// ICMP's "port unreachable" for a connection to 192.0.2.1:80.
	whole := []byte{0: 0x45, 9: 1, 20: 3, 21: 3, 28: 0x45, 37: 6, 44: 192, 46: 2, 47: 1, 51: 80}

	want := packet{step: stepRefused, destination: netip.MustParseAddrPort("192.0.2.1:80")}
	if got, _ := parsePacket(whole); got != want {
		t.Errorf("got %v, want %v", got, want)
	}

	for size := range whole {
		if got, ok := parsePacket(whole[:size]); ok {
			t.Errorf("got %v for %d bytes, want nothing", got, size)
		}
	}
}
