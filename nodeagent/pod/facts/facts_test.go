package facts

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

var start = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// behaviour changes the sample of a pod that is ready and listens on its port 80. The age is in seconds.
type behaviour func(age float64, s *Sample, main *Container)

// history is what a tracker has done during ten minutes.
type history struct {
	changes        []string // the age, and the new facts
	samples, reads int      // reads are those of the listeners
}

func follow(tracker *Tracker, from time.Duration, behave behaviour) (h history) {
	reported := tracker.facts

	for at := start.Add(from); at.Sub(start) < from+10*time.Minute; at = tracker.NextSampleAt() {
		s := Sample{At: at, Targets: []int{80}, Listeners: listenAt("[::]:80")}
		main := Container{Name: "main", RunID: "0", StartedAt: start, IsReady: true, Counters: &runtime.LimitCounters{}}
		behave(at.Sub(start).Seconds(), &s, &main)

		s.Containers = []Container{main}
		s.HasListeners = tracker.NeedsListeners(s.Targets, at)
		h.samples++

		if s.HasListeners {
			h.reads++
		}

		if facts := tracker.Add(s); !reflect.DeepEqual(facts, reported) {
			reported = facts
			h.changes = append(h.changes, fmt.Sprint(at.Sub(start), format(facts)))
		}
	}

	return h
}

func format(facts api.PodFacts) (text string) {
	if len(facts.ClosedPorts) > 0 {
		text = fmt.Sprint(" ", facts.ClosedPorts, facts.Listeners)
	}

	for _, hit := range facts.Limits {
		text += " " + string(hit.Resource) + hit.Path
	}

	for _, c := range facts.Connections {
		text += " " + c.Name
	}

	return text
}

func listenAt(addresses ...string) (listeners []netip.AddrPort) {
	for _, a := range addresses {
		listeners = append(listeners, netip.MustParseAddrPort(a))
	}

	return listeners
}

func failToReach(names ...string) (failed []api.FailedConnection) {
	for _, name := range names {
		failed = append(failed, api.FailedConnection{Failure: api.ConnectionUnknown, Name: name})
	}

	return failed
}

// throttle gives a container so many periods per second until an age, and throttles it in some of them.
func throttle(c *Container, age, until, periods, throttled float64) {
	c.Counters.Periods = int64(min(age, until) * periods)
	c.Counters.ThrottledPeriods = int64(min(age, until) * throttled)
}

func TestChanges(t *testing.T) {
	for name, c := range map[string]struct {
		behave behaviour
		want   string
	}{
		"a start of some seconds": {func(age float64, s *Sample, main *Container) {
			if main.IsReady = age > 8; !main.IsReady {
				s.Listeners = nil
			}
		}, ""},
		"a slow start": {func(age float64, s *Sample, main *Container) {
			if main.IsReady = age > 15; !main.IsReady {
				s.Listeners = nil
			}
		}, "10s [80] [], 16s"},
		"another port": {func(_ float64, s *Sample, _ *Container) {
			s.Listeners = listenAt("127.0.0.1:9", "0.0.0.0:3000", "0.0.0.0:3000", "127.0.0.1:80")
		}, "2s [80] [127.0.0.1:80 0.0.0.0:3000 127.0.0.1:9]"},
		"a later service": {func(age float64, s *Sample, _ *Container) {
			if age >= 100 && age < 200 {
				s.Targets = []int{80, 81}
			}
		}, "1m40s [81] [[::]:80], 3m20s"},
		"a reload": {func(age float64, s *Sample, _ *Container) {
			if age == 60 {
				s.Listeners = nil
			}
		}, ""},
		"a listener that ends": {func(age float64, s *Sample, _ *Container) {
			if age >= 90 {
				s.Listeners = nil
			}
		}, "2m2s [80] []"},
		"a crash loop at another port": {func(age float64, s *Sample, main *Container) {
			main.RunID = fmt.Sprint(int(age / 20))
			main.StartedAt = start.Add(time.Duration(age/20) * 20 * time.Second)
			main.IsReady = false
			s.Listeners = nil

			if s.At.After(main.StartedAt) {
				s.Listeners = listenAt("0.0.0.0:3000")
			}
		}, "2s [80] [0.0.0.0:3000]"},

		"throttled requests": {func(age float64, _ *Sample, main *Container) {
			throttle(main, age, 120, 6, 3)
		}, "58s cpu, 7m0s"},
		"throttled health checks": {func(age float64, _ *Sample, main *Container) {
			throttle(main, age, 600, 1, 1)
		}, ""},
		"rarely throttled": {func(age float64, _ *Sample, main *Container) {
			throttle(main, age, 600, 10, 2)
		}, ""},
		"a throttled warm-up": {func(age float64, _ *Sample, main *Container) {
			throttle(main, age, 35, 10, 10)
		}, ""},
		"a throttled start": {func(age float64, _ *Sample, main *Container) {
			throttle(main, age, 20, 10, 10)
			main.IsReady = age >= 20
		}, "9s cpu, 20s"},
		"refused processes": {func(age float64, _ *Sample, main *Container) {
			main.Counters.RefusedForks = int64(min(age, 100))
		}, "1s processes, 6m40s"},
		"thrashing": {func(age float64, _ *Sample, main *Container) {
			*main.Counters = runtime.LimitCounters{IsMemoryTight: true, MajorFaults: int64(age * 500)}
		}, "9s memory"},
		"memory that is just enough": {func(age float64, _ *Sample, main *Container) {
			*main.Counters = runtime.LimitCounters{IsMemoryTight: true, MajorFaults: int64(age)}
		}, ""},
		"a volume that is full at times": {func(age float64, _ *Sample, main *Container) {
			if age >= 100 && age <= 200 && int(age)%20 == 0 {
				main.FullMounts = []string{"/data"}
			}
		}, "1m40s disk/data, 3m50s"},
		"a full node beside a ready pod": {func(_ float64, _ *Sample, main *Container) { main.IsRootFull = true }, ""},

		"connections in any order": {func(age float64, s *Sample, _ *Container) {
			s.Connections = failToReach("db", "cache")
			s.Connections[0].Since = s.At

			if int(age)%4 > 1 {
				slices.Reverse(s.Connections)
			}
		}, "0s db cache"},
		"a crawler": {func(age float64, s *Sample, main *Container) {
			main.HasExited = age == 190

			if age >= 100 {
				s.Connections = failToReach(fmt.Sprint("host", min(age, 190)))
			}
		}, "1m40s host100, 2m40s host160, 3m10s host190"},
	} {
		t.Run(name, func(t *testing.T) {
			h := follow(NewTracker(api.PodFacts{}, start), 0, c.behave)

			if got := strings.Join(h.changes, ", "); got != c.want {
				t.Errorf("got the changes %q, want %q", got, c.want)
			}
		})
	}
}

func TestOldPodIsRarelySampled(t *testing.T) {
	h := follow(NewTracker(api.PodFacts{}, start), time.Hour, func(float64, *Sample, *Container) {})

	if want := (history{samples: 60, reads: 10}); !reflect.DeepEqual(h, want) {
		t.Errorf("got %+v in ten minutes, want %+v", h, want)
	}
}

func TestRestartedAgentChangesNoFacts(t *testing.T) {
	reported := api.PodFacts{
		ClosedPorts: []int{80},
		Listeners:   []string{"0.0.0.0:3000"},
		Limits:      []api.LimitHit{{Resource: api.LimitCPU, Container: "main", Since: start}},
	}

	h := follow(NewTracker(reported, start.Add(time.Hour)), time.Hour, func(age float64, s *Sample, main *Container) {
		s.Listeners = listenAt("0.0.0.0:3000")
		main.Counters.RefusedForks = 7 // long ago
		throttle(main, age, age, 10, 10)
	})

	if len(h.changes) > 0 {
		t.Errorf("got the changes %q, want none", h.changes)
	}
}
