package controller

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// TestMoveAccidents moves volumes under writes, and kills agents and the server, reboots nodes and restores the
// store in random steps. No two copies may be in use, no pod may miss a write, and in the end a drain must succeed
// and leave one file of each volume. make chaos runs many seeds.
func TestMoveAccidents(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 4, func(t *testing.T, seed uint64) {
		runMoveSim(t, seed, func(s *moveSim) {
			s.addFollower()

			for range 6 {
				s.startRandomMove()
				s.waitForRandomStep()
				s.causeMoveAccident()
			}

			s.repair()
			s.drainAndCheck(s.getFiles().Status.Node)
		})
	})
}

// TestRestoreInEachStepOfAMove restores a snapshot from each step, after the move has ended and the app has written.
func TestRestoreInEachStepOfAMove(t *testing.T) {
	skipIfRacing(t)

	for _, step := range []api.MoveStep{"", api.MoveCopying, api.MoveSwitching, api.MoveVerifying} {
		t.Run("step "+string(step), func(t *testing.T) {
			runMoveSim(t, 1, func(s *moveSim) {
				s.saveSnapshot()
				s.declareNode(s.findOtherNode())

				if step != "" {
					s.waitForStep(step)
					s.saveSnapshot()
				}

				s.waitUntilMoved()
				s.restore()
				time.Sleep(20 * time.Second)
				s.repair()
			})
		})
	}
}

// TestSealedFileWaitsAfterRestore restores a snapshot that does not know the target, while the source still has
// its outdated file. No node reports a twin then.
func TestSealedFileWaitsAfterRestore(t *testing.T) {
	skipIfRacing(t)

	runMoveSim(t, 1, func(s *moveSim) {
		source := s.findNode(s.getFiles().Status.Node)

		s.saveSnapshot()
		s.addDiskNode(4)
		s.declareNode("w4")
		s.waitForStep(api.MoveVerifying)
		s.powerOff(source)
		time.Sleep(10 * time.Second)
		s.powerOff(s.findNode("w4"))
		s.restore()
		s.powerOn(source)
		time.Sleep(30 * time.Second)

		if st := s.getFiles().Status; st.Reason != api.ReasonDataAmbiguous {
			s.t.Errorf("got the status %+v, want data_ambiguous", st)
		}
	})
}

// TestMoveIsDrivenByWatches checks that only the last round adds to the time of a restart.
func TestMoveIsDrivenByWatches(t *testing.T) {
	skipIfRacing(t)

	runMoveSim(t, 1, func(s *moveSim) {
		s.check(client.Of(s.client, api.Pods).Delete(s.ctx, s.ns, s.getFiles().Status.UsedBy[0], ""))
		restart := s.waitUntilReady()

		s.declareNode(s.findOtherNode())
		s.waitForStep(api.MoveStopping, api.MoveSwitching)

		if got, limit := s.waitUntilReady(), restart+3*moveRoundTime; got > limit {
			s.t.Errorf("the app was down for %s, want at most %s; a restart takes %s", got, limit, restart)
		}
	})
}

func TestSlowMoveWaitsForConsent(t *testing.T) {
	skipIfRacing(t)

	runMoveSim(t, 1, func(s *moveSim) {
		s.findNode(s.getFiles().Status.Node).Storage.SetDisk(0, 7*time.Second)
		s.declareNode(s.findOtherNode())
		time.Sleep(2 * time.Minute)

		files := s.getFiles()
		if st := files.Status; st.Move.Reason != api.ReasonMoveNeedsConsent || !strings.Contains(st.Message, "7s") {
			s.t.Fatalf("got the status %+v, want one that asks for 7s of downtime", st)
		}

		s.requireReady("", 2)

		files.Status.Consent.StartedAt = files.Status.Move.StartedAt
		_, err := client.Of(s.client, api.Volumes).PutPart(s.ctx, files, "consent")
		s.check(err)
		s.waitUntilMoved()
	})
}

// TestFailedSwitchRestartsPodsOnDrainedNode lets all other nodes fail while the pods are stopped.
func TestFailedSwitchRestartsPodsOnDrainedNode(t *testing.T) {
	skipIfRacing(t)

	runMoveSim(t, 1, func(s *moveSim) {
		source := s.getFiles().Status.Node

		s.check(client.Of(s.client, api.Apps).Delete(s.ctx, s.ns, "db", ""))
		s.drain(source, &api.Drain{Deadline: "2m"})
		s.waitForStep(api.MoveSwitching)

		for _, node := range s.nodes {
			if node.name != source {
				s.powerOff(node)
			}
		}

		time.Sleep(time.Minute)
		s.requireReady("", 1)

		if waits := strings.Join(s.getDrain(source).WaitingFor, "\n"); !strings.Contains(waits, "no node fits") {
			s.t.Errorf("the drain waits for %q, want that no node fits", waits)
		}

		time.Sleep(2 * time.Minute)
		s.requireReady("", 1)

		if st := s.getDrain(source); st.Phase != api.DrainBlocked {
			s.t.Errorf("got the drain %+v, want it blocked", st)
		}

		s.drain(source, &api.Drain{Deadline: "2m", Force: new(true)})
		s.waitFor("the forced drain ends", 2*time.Minute, func() bool {
			return s.getDrain(source).Phase == api.DrainDone
		})
	})
}

func TestDrainLeavesVolumesOnRequest(t *testing.T) {
	skipIfRacing(t)

	runMoveSim(t, 1, func(s *moveSim) {
		source := s.getFiles().Status.Node

		s.drain(source, &api.Drain{Volumes: api.DrainKeepsVolumes})
		s.waitFor("the drain ends", time.Minute, func() bool { return s.getDrain(source).Phase == api.DrainDone })

		if st := s.getFiles().Status; st.Node != source || st.Move.Step != "" || len(st.UsedBy) > 0 {
			s.t.Errorf("got the status %+v, want an unused volume on node %s", st, source)
		}
	})
}

// TestMismatchKeepsTheSource changes the sealed file, as a write that the copy has missed would.
func TestMismatchKeepsTheSource(t *testing.T) {
	skipIfRacing(t)

	runMoveSim(t, 1, func(s *moveSim) {
		source := s.findNode(s.getFiles().Status.Node)
		id := s.getFiles().Meta.UID

		s.declareNode(s.findOtherNode())
		s.waitForStep(api.MoveVerifying)

		volumes := source.Storage.Volumes()
		sealed := volumes[id]
		sealed.Writes++
		volumes[id] = sealed
		source.Storage.SetVolumes(volumes)
		time.Sleep(time.Minute)

		if st := s.getFiles().Status; st.Reason != api.ReasonMoveMismatch || source.Storage.Volumes()[id] != sealed {
			s.t.Fatalf("got the status %+v, want move_mismatch and the file on the source", st)
		}

		s.freeUnknown()
		s.waitUntilMoved()
	})
}

// moveRoundTime is how long each round of a copy takes.
const moveRoundTime = 300 * time.Millisecond

// moveSim is a diskSim with three nodes, whose apps write all the time.
type moveSim struct{ *diskSim }

func runMoveSim(t *testing.T, seed uint64, run func(*moveSim)) {
	synctest.Test(t, func(t *testing.T) {
		s := &moveSim{startDiskSim(t, seed)}
		defer s.stop()

		s.addDiskNode(3)

		var writer sync.WaitGroup
		defer writer.Wait()

		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()

		for _, node := range s.nodes {
			node.Storage.SetDisk(100<<30, moveRoundTime)
		}

		writer.Go(func() {
			for wait.Sleep(ctx, 70*time.Millisecond) == nil {
				s.write()
			}
		})

		s.waitUntilReady()
		time.Sleep(3 * time.Second)
		s.saveSnapshot()
		run(s)
	})
}

// write writes to all mounted volumes, and checks that each is mounted on one node.
func (s *moveSim) write() {
	users := map[string]string{}

	for _, stored := range s.tunnels.nodes.Range {
		node := stored.(*diskNode)

		for _, v := range node.Storage.Write() {
			name := v.Label.Name
			if other := users[name]; other != "" {
				s.t.Errorf("volume %s is in use on %s and on %s", name, other, node.name)
			}

			users[name] = node.name

			s.update(func() { s.writes[name] = max(s.writes[name], v.Writes) })
		}
	}
}

func (s *moveSim) findNode(name string) *diskNode {
	return s.nodes[slices.IndexFunc(s.nodes, func(n *diskNode) bool { return n.name == name })]
}

// findOtherNode returns a random node that does not have the volume files.
func (s *moveSim) findOtherNode() string {
	i := slices.Index(s.nodes, s.findNode(s.getFiles().Status.Node))
	return s.nodes[(i+1+s.rng.IntN(len(s.nodes)-1))%len(s.nodes)].name
}

func (s *moveSim) listVolumes() []*api.Volume {
	volumes, _, err := client.Of(s.client, api.Volumes).List(s.ctx, s.ns, nil)
	s.check(err)

	return volumes
}

func (s *moveSim) listNodes() []*api.Node {
	nodes, _, err := client.Of(s.client, api.Nodes).List(s.ctx, "", nil)
	s.check(err)

	return nodes
}

func (s *moveSim) getDrain(node string) api.DrainStatus {
	n, err := client.Of(s.client, api.Nodes).Get(s.ctx, "", node)
	s.check(err)

	return api.Deref(n.Status.Drain)
}

// declareNode sets the node of the volume files.
func (s *moveSim) declareNode(node string) {
	files := &api.Volume{Meta: api.Meta{Namespace: s.ns, Name: "files"}, Spec: api.VolumeSpec{Size: "1Gi", Node: node}}

	_, err := client.Of(s.client, api.Volumes).Put(s.ctx, files)
	s.check(err)
}

// drain drains one node, and undrains all others.
func (s *moveSim) drain(name string, drain *api.Drain) {
	for _, n := range s.listNodes() {
		n.Spec.Drain = nil
		if n.Meta.Name == name {
			n.Spec.Drain = drain
		}

		_, err := client.Of(s.client, api.Nodes).Put(s.ctx, n)
		s.check(err)
	}
}

// waitForStep waits until the move of the volume files is in one of the steps.
func (s *moveSim) waitForStep(steps ...api.MoveStep) {
	s.t.Helper()
	s.waitForVolumes(fmt.Sprint("the move is in ", steps), func() bool {
		return slices.Contains(steps, s.getFiles().Status.Move.Step)
	})
}

func (s *moveSim) waitForVolumes(what string, isDone func() bool) {
	s.t.Helper()

	defer func() {
		if s.t.Failed() {
			s.logVolumes()
		}
	}()

	s.waitForStored(what, 5*time.Minute, isDone)
}

func (s *moveSim) logVolumes() {
	for _, v := range s.listVolumes() {
		s.t.Logf("volume %s: %+v", v.Meta.Name, v.Status)
	}

	for _, node := range s.nodes {
		s.t.Logf("disk of %s: %+v", node.name, node.Storage.Volumes())
	}
}

func (s *moveSim) waitUntilReady() time.Duration {
	s.t.Helper()

	startedAt := time.Now()

	s.waitForVolumes("both apps are ready", func() bool { return s.countReady("") == 2 })

	return time.Since(startedAt)
}

func (s *moveSim) waitUntilMoved() {
	s.t.Helper()
	s.waitForVolumes("the move has ended", func() bool {
		files := s.getFiles()
		return !api.IsMisplaced(files) && files.Status.Move.Step == ""
	})
	s.waitUntilReady()
	time.Sleep(time.Second) // for some writes
}

func (s *moveSim) startRandomMove() {
	if s.rng.IntN(2) == 0 {
		s.drain("", nil)
		s.declareNode(s.findOtherNode())

		return
	}

	volumes := s.listVolumes()

	s.declareNode("")
	s.drain(volumes[s.rng.IntN(len(volumes))].Status.Node, &api.Drain{})
}

// waitForRandomStep returns in a random step of a move, or after a while.
func (s *moveSim) waitForRandomStep() {
	steps := []api.MoveStep{api.MoveCopying, api.MoveStopping, api.MoveSwitching, api.MoveSwitching, api.MoveVerifying}
	step := steps[s.rng.IntN(len(steps))]
	isInStep := func(v *api.Volume) bool { return v.Status.Move.Step == step }

	for i := 0; i < 80 && !slices.ContainsFunc(s.listVolumes(), isInStep); i++ {
		time.Sleep(100 * time.Millisecond)
	}

	time.Sleep(time.Duration(s.rng.Int64N(int64(moveRoundTime))))
	synctest.Wait()
}

func (s *moveSim) causeMoveAccident() {
	node := s.nodes[s.rng.IntN(len(s.nodes))]

	for _, v := range s.listVolumes() {
		if move := v.Status.Move; move.ID != "" {
			node = s.findNode([]string{move.From, move.To}[s.rng.IntN(2)])
			s.t.Logf("%s is %s from %s to %s", v.Meta.Name, move.Step, move.From, move.To)
		}
	}

	accidents := []struct {
		name  string
		cause func()
	}{
		{"kill the agent", func() { s.restartAgent(node) }},
		{"reboot", func() {
			s.powerOff(node)
			s.pause()
			s.powerOn(node)
		}},
		{"boot without a server", func() { s.bootAlone(node) }},
		{"kill the server", func() {
			s.stopServer()
			s.pause()
			s.startServer(s.store.Copy(0), false)
		}},
		{"lose a response", func() { node.losesTransfer.Store(true) }},
		{"cancel the moves", func() {
			s.declareNode("")
			s.drain("", nil)
		}},
		{"save a snapshot, and restore it later", func() {
			s.saveSnapshot()
			s.pause()
			s.restore()
			s.repair()
		}},
		{"restore an earlier snapshot", func() {
			s.restore()
			s.repair()
		}},
	}

	accident := accidents[s.rng.IntN(len(accidents))]
	s.t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), node.name, accident.name)
	accident.cause()
	s.pause()
}

func (s *moveSim) restartAgent(node *diskNode) {
	node.stop()
	node.stop = nil
	s.signals.set(node.name, health.GossipAlive, agentDisconnected)
	s.pause()
	s.powerOn(node)
}

// repair ends all moves, and acts as a user who knows which copy is the newest, until both apps run.
func (s *moveSim) repair() {
	s.declareNode("")
	s.drain("", nil)

	for range 20 {
		time.Sleep(11 * time.Second)
		synctest.Wait()

		volumes := s.listVolumes()
		isSettled := func(v *api.Volume) bool { return v.Status.Reason == "" && v.Status.Move.Step == "" }

		switch {
		case slices.ContainsFunc(volumes, func(v *api.Volume) bool { return v.Status.IsHeld() }):
			s.chooseNewest(volumes)
		case s.countReady("") == 2 && !slices.ContainsFunc(volumes, func(v *api.Volume) bool { return !isSettled(v) }):
			return
		default:
			s.freeUnknown()
		}
	}

	s.dump()
	s.logVolumes()
	s.t.Fatal("the apps do not run again")
}

// chooseNewest keeps or adopts the copy that was in use last, for each volume that waits for that choice.
func (s *moveSim) chooseNewest(volumes []*api.Volume) {
	for _, v := range volumes {
		if v.Status.Phase != api.VolumeLost {
			continue
		}

		choice := volumehold.Twin{StoredVolume: api.StoredVolume{ID: api.VolumeDataID(v)}}
		best := int64(-1)

		for _, node := range s.nodes {
			stored, exists := node.Storage.Volumes()[choice.ID]

			rank := 2 * stored.Writes
			if stored.Place == hollow.Usable {
				rank++
			}

			if exists && stored.Place <= hollow.Sealed && rank > best {
				choice.Node = node.name
				best = rank
			}
		}

		if choice.Node == v.Status.Node {
			s.choose(v, "/keep", choice)
		} else {
			s.choose(v, "/adopt", choice)
		}
	}
}

func (s *moveSim) freeUnknown() {
	for _, n := range s.listNodes() {
		for _, stored := range n.Status.Volumes.Orphaned {
			path := client.Path(api.Nodes.Info(), "", n.Meta.Name) + "/volumes"
			s.check(s.client.Call(s.ctx, http.MethodDelete, path, url.Values{"id": {stored.ID}}, nil, nil))
		}
	}
}

// drainAndCheck drains a node. Afterwards each volume must have one file, on another node.
func (s *moveSim) drainAndCheck(source string) {
	s.drain(source, &api.Drain{})
	s.waitForVolumes("the node is drained", func() bool { return s.getDrain(source).Phase == api.DrainDone })

	if left := s.findNode(source).Storage.Volumes(); len(left) > 0 {
		s.t.Errorf("the drained node has the files %+v", left)
	}

	s.waitUntilReady()
	time.Sleep(15 * time.Second)

	files := 0
	for _, node := range s.nodes {
		files += len(node.Storage.Volumes())
	}

	if files != 2 {
		s.logVolumes()
		s.t.Errorf("the nodes have %d files, want one for each of the two volumes", files)
	}
}

// diskTunnels passes the requests of moves on to the agents of a diskSim.
type diskTunnels struct {
	nodes sync.Map // *diskNode by name
}

func (*diskTunnels) ServeUpgrade(http.ResponseWriter, *http.Request, string) {}

func (*diskTunnels) Connected() []string { return nil }

func (d *diskTunnels) Client(name string) (*http.Client, error) {
	stored, exists := d.nodes.Load(name)
	if !exists {
		return nil, errors.New("no such node")
	}

	return &http.Client{Transport: stored.(*diskNode)}, nil
}

// RoundTrip passes a request to the node's agent.
func (n *diskNode) RoundTrip(r *http.Request) (*http.Response, error) {
	handler := n.handler.Load()
	if handler == nil {
		return nil, errors.New("the agent does not run")
	}

	if r.Body == nil {
		r.Body = http.NoBody
	}

	response := httptest.NewRecorder()
	(*handler).ServeHTTP(response, r)

	if n.losesTransfer.Swap(false) {
		return nil, errors.New("the connection was reset")
	}

	return response.Result(), nil
}
