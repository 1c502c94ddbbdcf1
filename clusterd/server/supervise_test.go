package server

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestLeaderJudgesServers runs rounds of probes at the leader s1. Each case has the probes of s1 to s3 in a round.
func TestLeaderJudgesServers(t *testing.T) {
	reaches := func(nodes int) serverProbe { return serverProbe{nodes: nodes, isGossiped: true} }
	cutOff := serverProbe{failure: "cut off", nodes: unknownNodes, isGossiped: true}
	off := serverProbe{failure: "no answer", nodes: unknownNodes}

	always := func(probes ...serverProbe) func(int) []serverProbe { return func(int) []serverProbe { return probes } }
	third := func(probe func(round int) serverProbe) func(int) []serverProbe {
		return func(round int) []serverProbe { return []serverProbe{reaches(100), reaches(100), probe(round)} }
	}
	during := func(rounds int, probe serverProbe) func(int) []serverProbe {
		return third(func(round int) serverProbe {
			if round <= rounds {
				return probe
			}

			return reaches(100)
		})
	}

	for name, c := range map[string]struct {
		probes func(round int) []serverProbe
		s3     api.ServerStatus // at first; a voter without a role
		last   time.Duration    // since s1 has handed over; 0 for long
		want   string           // changes, with their rounds
	}{
		"healthy":                    {probes: during(0, off)},
		"off":                        {probes: during(7, off), want: "1:s3=dead 8:s3=voter"},
		"cut off":                    {probes: during(7, cutOff), want: "5:s3=dead 8:s3=voter"},
		"slow":                       {probes: during(4, cutOff)},
		"missing only in the gossip": {probes: during(30, serverProbe{nodes: 100})},
		"an older version":           {probes: during(30, reaches(unknownNodes))},
		"copies the store":           {probes: during(30, cutOff), s3: api.ServerStatus{Role: api.ServerLearner}},
		"the previous leader":        {probes: during(0, off), s3: api.ServerStatus{Role: api.ServerLeader}, want: "1:s3=voter"},
		"dead before this term":      {probes: during(3, cutOff), s3: api.ServerStatus{Role: api.ServerDead}, want: "4:s3=voter"},

		"without nodes":        {probes: during(20, reaches(0)), want: "15:s3=voter,partitioned 21:s3=voter"},
		"lacks a few nodes":    {probes: during(30, reaches(95))},
		"nodes are connecting": {probes: third(func(round int) serverProbe { return reaches(round) })},
		"partitioned before this term": {
			probes: during(5, reaches(0)),
			s3:     api.ServerStatus{Role: api.ServerVoter, Partitioned: true},
			want:   "6:s3=voter",
		},

		"the leader lacks its nodes":  {probes: always(reaches(0), reaches(2), reaches(3)), want: "3:successor=s3"},
		"the leader lacks one node":   {probes: always(reaches(2), reaches(3), reaches(3)), want: "3:successor=s2"},
		"it has just handed over":     {probes: always(reaches(2), reaches(3), reaches(3)), last: time.Second, want: "15:s1=leader,partitioned"},
		"it is back, and has no node": {probes: always(reaches(0), reaches(3), reaches(3)), last: time.Second, want: "3:successor=s2"},
		"it is back, and lacks most":  {probes: always(reaches(1), reaches(3), reaches(3)), last: time.Minute, want: "3:successor=s2"},
		"it is back, and lacks one":   {probes: always(reaches(1), reaches(2), reaches(2)), last: time.Minute, want: "15:s1=leader,partitioned"},
		"the nodes are down":          {probes: always(reaches(0), reaches(0), reaches(0))},
	} {
		t.Run(name, func(t *testing.T) {
			var all []*api.Server
			for i, role := range []api.ServerRole{api.ServerLeader, api.ServerVoter, api.ServerVoter} {
				all = append(all, &api.Server{
					Meta:   api.Meta{Name: fmt.Sprint("s", i+1)},
					Spec:   api.ServerSpec{Peer: "peer"},
					Status: api.ServerStatus{Role: role},
				})
			}

			if c.s3.Role != "" {
				all[2].Status = c.s3
			}

			var (
				records map[string]serverRecord
				changes []string
			)

			for round := 1; round <= 30; round++ {
				records = recordProbes(records, all, c.probes(round))

				for i, s := range all {
					if status := judgeServer(s, records[s.Meta.Name], i == 0); status != s.Status {
						s.Status = status
						suffix := map[bool]string{true: ",partitioned"}[status.Partitioned]
						changes = append(changes, fmt.Sprintf("%d:%s=%s%s", round, s.Meta.Name, status.Role, suffix))
					}
				}

				now := time.Now()
				last := handoverHistory{succeededAt: now.Add(-cmp.Or(c.last, time.Hour))}

				if successor := chooseSuccessor("s1", all, records, last, now); successor != "" {
					changes = append(changes, fmt.Sprintf("%d:successor=%s", round, successor))
					break
				}
			}

			if got := strings.Join(changes, " "); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// One node connects to all servers but the leader, whichever that is.
func TestOneNodeCannotKeepMovingTheLeadership(t *testing.T) {
	for nodes := 2; nodes <= 12; nodes++ {
		var (
			all       []*api.Server
			records   map[string]serverRecord
			handovers int
		)

		for _, name := range []string{"s1", "s2", "s3"} {
			all = append(all, &api.Server{Meta: api.Meta{Name: name}})
		}

		leader := "s1"
		history := map[string]handoverHistory{}
		start := time.Now()

		for now := start; now.Sub(start) < time.Hour; now = now.Add(serverProbeInterval) {
			probes := make([]serverProbe, len(all))
			for i, server := range all {
				probes[i].nodes = nodes
				if server.Meta.Name == leader {
					probes[i].nodes--
				}
			}

			records = recordProbes(records, all, probes)
			if successor := chooseSuccessor(leader, all, records, history[leader], now); successor != "" {
				history[leader] = handoverHistory{succeededAt: now}
				handovers++
				leader, records = successor, nil
			}
		}

		if handovers > len(all) {
			t.Errorf("%d nodes: got %d handovers in an hour, want at most one for each server", nodes, handovers)
		}
	}
}

func TestAFailedHandoverIsRepeatedSoon(t *testing.T) {
	all := []*api.Server{{Meta: api.Meta{Name: "s1"}}, {Meta: api.Meta{Name: "s2"}}}
	records := map[string]serverRecord{"s1": {nodes: 2, lacking: handoverRounds}, "s2": {nodes: 3}}
	results := []error{context.DeadlineExceeded, context.DeadlineExceeded, nil, nil}

	var (
		history  handoverHistory
		attempts []time.Duration
	)

	start := time.Now()

	for elapsed := time.Duration(0); len(attempts) < len(results) && elapsed < 5*time.Hour; elapsed += time.Second {
		if now := start.Add(elapsed); chooseSuccessor("s1", all, records, history, now) != "" {
			history.record(now, results[len(attempts)])
			attempts = append(attempts, elapsed)
		}
	}

	want := []time.Duration{0, time.Minute, 2 * time.Minute, 2*time.Minute + time.Hour}
	if !slices.Equal(attempts, want) {
		t.Errorf("got attempts after %v, want %v", attempts, want)
	}
}

func TestRestartedServerIsNotBlamedForItsPredecessor(t *testing.T) {
	server := &api.Server{Status: api.ServerStatus{Role: api.ServerVoter, StartedAt: time.Now()}}
	previous := map[string]serverRecord{"": {failures: 100}}

	records := recordProbes(previous, []*api.Server{server}, []serverProbe{{failure: "starts", isGossiped: true}})
	if got := judgeServer(server, records[""], false); got.Role != api.ServerVoter {
		t.Errorf("the leader has written the role %s, want voter", got.Role)
	}

	dead := api.ServerStatus{Role: api.ServerDead, Partitioned: true}
	if got := keepVerdicts(server.Status, dead); got != server.Status {
		t.Errorf("the server keeps %+v of its predecessor", got)
	}

	dead.StartedAt = server.Status.StartedAt
	if got := keepVerdicts(server.Status, dead); got != dead {
		t.Errorf("the server overwrites the leader's verdicts with %+v", got)
	}
}

func TestServerTellsAnotherOneHowManyNodesItReaches(t *testing.T) {
	t.Parallel()

	s, stop := start(t, t.TempDir())

	if got := probeServer(t.Context(), s.newServerTransport(), s.Addr()); got != (serverProbe{}) {
		t.Errorf("got %+v, want a ready server without nodes", got)
	}

	stop()

	if got := probeServer(t.Context(), s.newServerTransport(), s.Addr()); !strings.Contains(got.failure, "start it") {
		t.Errorf("got %+v for a stopped server, want a failure with the way out", got)
	}
}

func TestLeaderNoticesAnotherClock(t *testing.T) {
	for skew, want := range map[time.Duration]bool{0: false, time.Minute: false, time.Hour: true, -time.Hour: true} {
		follower := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Date", time.Now().Add(skew).UTC().Format(http.TimeFormat))
		}))

		probe := probeServer(t.Context(), follower.Client().Transport, follower.Listener.Addr().String())
		follower.Close()

		if got := judgeServer(&api.Server{}, serverRecord{serverProbe: probe}, false).ClockSkew; got != want {
			t.Errorf("a clock that is off by %s has clock_skew %t, want %t", skew, got, want)
		}
	}
}
