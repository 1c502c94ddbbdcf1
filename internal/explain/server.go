package explain

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	storeFullTenths = 8                // used part of a store; from 9 tenths on, it accepts no new objects
	learnerGrace    = 10 * time.Minute // how long a new server may copy the store
)

func (d *diagnosis) diagnoseServer(s *api.Server) {
	st := &s.Status
	add := func(reason api.Reason, message, fix string) { d.addProblem(newCause(d.object, reason, message, fix)) }

	if others := d.cluster.readMachines().wrongClocks[s.Meta.Name]; others != "" {
		add(api.ReasonClockSkew, "has a clock that differs from "+others,
			"Set up time synchronization on it, such as systemd-timesyncd. Nodes that use it are not ready until then.")
	}

	if st.Role == api.ServerDead {
		message := "is down" + describeQuorum(list(d.cluster, api.Servers, ""))
		d.addProblem(api.Finding{Reason: api.ReasonServerDown, Message: message, Detail: st.Message})

		return
	}

	if st.Partitioned {
		add(api.ReasonServerPartitioned, "does not reach nodes that other servers reach", fmt.Sprintf(
			"Check that all nodes can reach its API at %s, and its gossip at %s by TCP and UDP.",
			s.Spec.Address, s.Spec.Gossip))
	}

	if st.Unreadable != "" {
		d.addProblem(api.Finding{
			Reason:  api.ReasonObjectUnreadable,
			Message: "cannot read a stored object, so nobody can change that object. Its pods keep running",
			Detail:  st.Unreadable,
			Fix: "If another server has a later version than " + st.Version + ", upgrade this one. Otherwise restore a " +
				"snapshot, or delete the object and apply it again, which discards the data of a volume. " +
				"Until then, this server saves no snapshots, and does not start again.",
		})
	}

	if st.Throttled != "" {
		add(api.ReasonCallerThrottled, "is rate limiting a caller with too many open requests",
			st.Throttled+" has exhausted its limits: slow it down, or revoke its credential.")
	}

	d.addProblemIf(st.Snapshots.Error, api.ReasonSnapshotFailed, "has failed to save or upload its scheduled snapshot")

	if st.StoreUsed >= storeFullTenths {
		add(api.ReasonStoreNearlyFull,
			fmt.Sprintf("uses %d%% of its store, which accepts no new objects from 90%%", st.StoreUsed*10), "")
	}

	if st.SlowDisk {
		add(api.ReasonServerDiskSlow,
			fmt.Sprintf("has a very slow disk: a write to its store takes more than %s", api.SlowSync/2),
			"Move its data directory to an SSD, or stop what else keeps that disk busy.")
	}

	d.addUnfinishedJoin(s)
}

// describeQuorum returns the end of the message of a server that is down: how many more may fail.
func describeQuorum(servers []*api.Server) string {
	members, up := 0, 0

	for _, s := range servers {
		switch role := s.Status.Role; {
		case s.Spec.Peer == "": // an external etcd has its own quorum
			return ""
		case role == api.ServerDead:
			members++
		case role == api.ServerLeader || role == api.ServerVoter:
			members++
			up++
		}
	}

	if spare := up - (members/2 + 1); spare > 0 {
		return fmt.Sprintf(". The quorum tolerates the failure of %d more", spare)
	}

	return ". The quorum tolerates no further failure"
}

// addUnfinishedJoin adds that a server has been added, and does not become a voter.
func (d *diagnosis) addUnfinishedJoin(s *api.Server) {
	since := s.Status.StartedAt
	fix := "It runs, but has not caught up with the store: check that the other servers reach it at " + s.Spec.Peer +
		", and see journalctl -u clusterd on it"

	switch s.Status.Role {
	case api.ServerLearner:
	case api.ServerJoining:
		since = s.Meta.WrittenAt
		fix = "It was added, but has not begun to serve: see journalctl -u clusterd on it"
	default:
		return
	}

	if since.Before(s.Meta.CreatedAt) {
		since = s.Meta.CreatedAt
	}

	if clock.Since(since, d.cluster.Now) >= learnerGrace {
		d.addProblem(api.Finding{
			Reason:  api.ReasonServerNotVoting,
			Since:   since,
			Message: "has not finished joining, so it does not count for the quorum",
			Advice:  advise("%s. To remove it, run %s", fix, act("delete", d.object)),
		})
	}
}

// findWrongClocks returns the servers whose clocks differ, by name, with what they differ from.
//
// The leader compares the other servers with its own clock, and each node compares itself with the server that it uses.
// So if the leader's clock is wrong, it is all the others that seem to differ.
func findWrongClocks(servers []*api.Server, nodes []*api.Node) map[string]string {
	var leader string
	var differing []string

	voters := 0

	for _, s := range servers {
		switch {
		case s.Status.Role == api.ServerLeader:
			leader = s.Meta.Name
		case s.Status.ClockSkew:
			differing = append(differing, s.Meta.Name)
		case s.Status.Role == api.ServerDead:
			continue
		}

		voters++
	}

	against := len(differing)

	// With several servers, only some nodes use the leader, so the votes of nodes would say little about it.
	if voters == 1 {
		for _, n := range nodes {
			if !n.Status.Health.Gone() {
				voters++
			}

			if n.Status.Health.Reason == api.ReasonClockSkew {
				against++
			}
		}
	}

	others := "that of the leader, " + leader

	if against > voters/2 {
		differing = []string{leader}
		others = fmt.Sprintf("those of %d other machines", against)
	}

	wrong := map[string]string{}
	for _, name := range differing {
		wrong[name] = others
	}

	return wrong
}
