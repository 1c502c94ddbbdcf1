package server

import (
	"context"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// A server that cannot do its work cannot write that, either. So the leader probes each one, in rounds, and writes its
// verdicts. It also compares how many nodes they reach, and hands over to one that reaches more (decision 130).

const (
	serverProbeInterval = 2 * time.Second
	serverProbeTimeout  = 3 * time.Second // longer than /readyz waits for the store

	deadRounds        = 5  // of failed probes, after which a server is dead although gossip has it
	partitionedRounds = 15 // in which a server has lacked nodes
	// handoverRounds is short enough for the nodes to renew their run leases at the next leader.
	handoverRounds = 3

	// The shortest times between two handovers of a server that reaches fewer than half as many nodes as its successor,
	// and of one that reaches more. The second is long, or one node that avoids whichever server leads would keep
	// moving the leadership.
	urgentHandoverInterval = time.Minute
	handoverInterval       = time.Hour
)

// serverProbe is the result of one probe of a server.
type serverProbe struct {
	failure    string // why it is not ready, with the way out; empty if it is
	nodes      int    // that it reaches; unknownNodes after a failure, or if its answer has no count
	isGossiped bool   // gossip does not take it for dead
	isSkewed   bool   // its clock differs from that of this server
}

const unknownNodes = -1

// serverRecord is what the leader has observed of one process of a server.
type serverRecord struct {
	serverProbe // the last one

	startedAt time.Time
	failures  int // probes that have failed in a row
	lacking   int // rounds in a row in which it has reached clearly fewer nodes than another server, and gained none
}

// handoverHistory has the times of a server's last attempts to hand over.
type handoverHistory struct {
	succeededAt, failedAt time.Time
}

func (h *handoverHistory) record(now time.Time, err error) {
	if err != nil {
		h.failedAt = now
	} else {
		h.succeededAt = now
	}
}

// superviseServers probes the servers while this one leads, until ctx ends.
func (s *Server) superviseServers(ctx context.Context, system *client.Client) error {
	servers := client.Of(system, api.Servers)
	transport := s.newServerTransport()

	var records map[string]serverRecord

	for {
		// This server's cache is enough, because each round lists again.
		all, _, err := servers.List(ctx, "", client.Filter{"stale": {"true"}})
		if err == nil {
			records = recordProbes(records, all, s.probeServers(ctx, transport, all))
			err = s.writeVerdicts(ctx, servers, all, records)
		}

		if ctx.Err() != nil {
			return nil
		}

		if err != nil {
			s.log.Debug("verdicts about servers not written", "error", err)
		}

		if successor := chooseSuccessor(s.cfg.Name, all, records, s.handovers, time.Now()); successor != "" {
			s.log.Warn("another server reaches more nodes; handing over leadership", "server", successor,
				"its_nodes", records[successor].nodes, "own_nodes", records[s.cfg.Name].nodes)
			s.handovers.record(time.Now(), s.transferLeadership(successor))
		}

		if wait.SleepUntilTick(ctx, serverProbeInterval) != nil {
			return nil
		}
	}
}

// probeServers returns a probe for each server, in their order.
func (s *Server) probeServers(ctx context.Context, transport http.RoundTripper, all []*api.Server) []serverProbe {
	probes := make([]serverProbe, len(all))

	var wg sync.WaitGroup
	defer wg.Wait()

	for i, server := range all {
		if server.Meta.Name == s.cfg.Name {
			probes[i].nodes = s.signals.countNodes()
			continue
		}

		wg.Go(func() {
			probes[i] = probeServer(ctx, transport, server.Spec.Address)

			// The creation time lets isDead ignore reports about a previous server with the same name.
			probes[i].isGossiped = !s.signals.isDead(server.Meta.Name, server.Meta.CreatedAt)
		})
	}

	return probes
}

// probeServer asks for /readyz at the host:port of a server's API.
func probeServer(ctx context.Context, transport http.RoundTripper, address string) serverProbe {
	ctx, cancel := stall.WithTimeout(ctx, serverProbeTimeout)
	defer cancel()

	failed := serverProbe{
		failure: "the leader cannot reach its API at " + address + ": start it, check its clock, " +
			"open the ports between the servers",
		nodes: unknownNodes,
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address+"/readyz", nil)
	if err != nil {
		return failed
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return failed
	}
	defer resp.Body.Close()

	shown, err := http.ParseTime(resp.Header.Get("Date"))
	isSkewed := err == nil && time.Since(shown).Abs() > clock.Tolerance

	if resp.StatusCode != http.StatusOK {
		failed.isSkewed = isSkewed
		failed.failure = "it runs, but is cut off from the store: " +
			"check its disk, its log and the ports between the servers"

		if isSkewed { // the certificates of the store are not valid for it
			failed.failure = "it runs, but is cut off from the store: correct its clock"
		}

		return failed
	}

	nodes, err := strconv.Atoi(resp.Header.Get(api.HeaderNodes))
	if err != nil {
		nodes = unknownNodes
	}

	return serverProbe{nodes: nodes, isSkewed: isSkewed}
}

// recordProbes returns the records of the servers after a round, by name. probes has the order of all.
func recordProbes(previous map[string]serverRecord, all []*api.Server, probes []serverProbe) map[string]serverRecord {
	most := 0
	for _, probe := range probes {
		most = max(most, probe.nodes)
	}

	records := make(map[string]serverRecord, len(all))

	for i, server := range all {
		record := serverRecord{serverProbe: probes[i], startedAt: server.Status.StartedAt}

		last := previous[server.Meta.Name]
		if !last.startedAt.Equal(record.startedAt) { // it has restarted
			last = serverRecord{}
		}

		switch {
		case record.failure != "":
			record.failures = last.failures + 1
		// In a large cluster some nodes are always connecting, so a tenth may be missing.
		case record.nodes == unknownNodes || 10*record.nodes >= 9*most:
		// Nodes need a while to connect to a server that has started.
		case record.nodes > last.nodes:
			record.lacking = 1
		default:
			record.lacking = last.lacking + 1
		}

		records[server.Meta.Name] = record
	}

	return records
}

// chooseSuccessor returns the server to which the leader should hand over, or "". There is none if the nodes are really
// down, because no server reaches them then.
func chooseSuccessor(
	leader string, all []*api.Server, records map[string]serverRecord, last handoverHistory, now time.Time,
) (successor string) {
	own := records[leader]
	if own.lacking < handoverRounds {
		return ""
	}

	most := own.nodes

	for _, server := range all {
		if nodes := records[server.Meta.Name].nodes; nodes > most {
			successor = server.Meta.Name
			most = nodes
		}
	}

	interval := handoverInterval

	switch {
	case own.nodes == 0: // it can be elected again at once, and all run leases would expire while it waited
		interval = 0
	case 2*own.nodes < most:
		interval = urgentHandoverInterval
	}

	// A failed attempt has moved nothing. Waiting an hour after it would leave the missing nodes down for that long.
	if now.Sub(last.succeededAt) < interval || now.Sub(last.failedAt) < min(interval, urgentHandoverInterval) {
		return ""
	}

	return successor
}

// writeVerdicts writes the statuses that the records change.
func (s *Server) writeVerdicts(
	ctx context.Context, servers *client.Kind[*api.Server], all []*api.Server, records map[string]serverRecord,
) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	for _, listed := range all {
		updated := *listed

		updated.Status = judgeServer(listed, records[listed.Meta.Name], listed.Meta.Name == s.cfg.Name)
		if updated.Status == listed.Status {
			continue
		}

		if _, err := servers.PutStatus(ctx, &updated); err != nil {
			return err
		}

		s.log.Info("server health changed", "server", listed.Meta.Name, "role", updated.Status.Role,
			"partitioned", updated.Status.Partitioned, "message", updated.Status.Message)
	}

	return nil
}

// judgeServer returns the status that a server should have, as far as the leader decides that.
func judgeServer(server *api.Server, record serverRecord, isLeader bool) api.ServerStatus {
	status := server.Status

	// A new leader has no rounds yet, and must not take back what its predecessor has found.
	status.Partitioned = record.lacking >= partitionedRounds || (status.Partitioned && record.lacking > 0)
	status.ClockSkew = record.isSkewed

	// A server is not ready before it has copied the store, however long that takes.
	isCopying := status.Role == api.ServerJoining || status.Role == api.ServerLearner
	isUnready := record.failures >= deadRounds && !isCopying
	isFailing := record.failures > 0

	switch {
	case isLeader: // it writes its own role
	case isUnready || (isFailing && !record.isGossiped):
		status.Role = api.ServerDead
		status.Message = record.failure + ", or remove it with clusterd delete server " + server.Meta.Name
	case status.Role == api.ServerLeader, // the previous leader may be unable to update its status
		status.Role == api.ServerDead && !isFailing:
		status.Role = getFollowerRole(server)
		status.Message = ""
	}

	return status
}

// getFollowerRole returns the role of a running server that is not the leader.
func getFollowerRole(server *api.Server) api.ServerRole {
	// The servers are not members of an external etcd, so they have no vote.
	if server.Spec.Peer == "" {
		return api.ServerStandby
	}

	return api.ServerVoter
}
