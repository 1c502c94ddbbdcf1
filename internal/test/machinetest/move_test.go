//go:build linux && long

package machinetest

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMovesUnderKills drains the node of PostgreSQL under pgbench: undisturbed, and then with a SIGKILL for the
// agent of the source, that of the target, and the leader, in each step. The database must never run twice, and
// must keep all that it has confirmed.
func TestMovesUnderKills(t *testing.T) {
	c := startClusterWith(t, "moves", 2, 3)
	c.loadImages(t, "postgres-15")
	c.terraform(t, formatBenchDatabase("db", "256Mi", "")).apply(t)

	db := benchDatabase{c: c, app: "db"}
	db.initialize(t, 1)

	defer c.watchDatabase(t)()

	m := drainedDatabase{benchDatabase: db, api: c.newClient(t, 0), load: db.startLoad(t, 50)}

	t.Run("undisturbed", func(t *testing.T) {
		var stoppedAt time.Time

		m.drain(t, api.MoveStopping, func(api.VolumeMove) { stoppedAt = time.Now() })
		checkDuration(t, "from the stop until the new pod is ready", c.pods(t, "db")[0].Status.ReadyAt.Sub(stoppedAt),
			10*time.Second)
	})

	for _, step := range []api.MoveStep{api.MoveCopying, api.MoveStopping, api.MoveSwitching, api.MoveVerifying} {
		for _, victim := range []string{"source", "target", "leader"} {
			if !t.Run(fmt.Sprint(victim, " ", step), func(t *testing.T) { m.drainAndKill(t, step, victim) }) {
				return
			}
		}
	}

	if confirmed, got := m.load.stop(), db.checkSums(t); got < confirmed {
		t.Errorf("the database has %d transactions, want at least the %d confirmed ones", got, confirmed)
	}
}

// drainedDatabase is a database under load that moves back and forth between two nodes.
type drainedDatabase struct {
	benchDatabase
	api  *client.Client
	load *benchLoad
}

// drainAndKill kills a daemon in a step of the move. All processes are looked up first, because steps are short.
func (m drainedDatabase) drainAndKill(t *testing.T, step api.MoveStep, victim string) {
	c := m.c
	leader := c.leader(t)
	pids := map[string]int{"w1": c.findParts(t, "w1", "agent")[0], "w2": c.findParts(t, "w2", "agent")[0]}
	pids[leader] = processes(t, "clusterd server ", "/"+c.name+"/"+leader+" ")[0]

	m.drain(t, step, func(move api.VolumeMove) {
		machine := map[string]string{"source": move.From, "target": move.To, "leader": leader}[victim]
		endProcesses(t, syscall.SIGKILL, pids[machine])
	})

	if victim == "leader" {
		c.must(t, "dev", "server", "start", leader, "--name", c.name)
		c.waitForServers(t, 3)
	}
}

// drain drains the node of the database, and calls disturb when the move reaches a step. It returns when the
// database is ready on the other node, with all its data.
func (m drainedDatabase) drain(t *testing.T, step api.MoveStep, disturb func(api.VolumeMove)) {
	c := m.c
	volumes := client.Of(m.api, api.Volumes)

	c.waitForReadyNodes(t)

	listed, revision, err := volumes.List(t.Context(), api.DefaultNamespace, nil)
	if err != nil {
		t.Fatal(err)
	}

	source := listed[0].Status.Node

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	drain := c.command(ctx, "node", "drain", source)
	if err := drain.Start(); err != nil {
		t.Fatal(err)
	}

	for event, err := range client.Watch(ctx, volumes, api.DefaultNamespace, nil, revision) {
		if err != nil {
			t.Fatalf("the move did not reach the step %s: %v\n%s", step, err, c.try("get", "volumes", "-o", "wide"))
		}

		if event.Type == api.EventPut && event.Object.Status.Move.Step == step {
			disturb(event.Object.Status.Move)
			break
		}
	}

	if err := drain.Wait(); err != nil {
		t.Fatalf("drain: %v\n%s\n%s", err, c.try("describe", "node", source), c.try("describe", "volume", "db"))
	}

	if st := get(t, c, api.Volumes)[0].Status; st.Node == source || st.Move.Step != "" {
		t.Fatalf("after the drain of %s: got the status %+v, want a move that has ended", source, st)
	}

	confirmed := m.load.countConfirmed()
	if got := m.checkSums(t); got < confirmed {
		t.Fatalf("the database has %d transactions, want at least the %d confirmed ones", got, confirmed)
	}

	c.must(t, "node", "undrain", source)

	testkit.Eventually(t, "the database is ready, and pgbench goes on", func() bool {
		pods := c.pods(t, "db")
		return len(pods) == 1 && pods[0].Status.Ready && m.load.countConfirmed() > confirmed
	})
}
