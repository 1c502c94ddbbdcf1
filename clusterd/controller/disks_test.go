package controller

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestDiskAccidents loses and rolls back disks, restores the store, and boots nodes without a server, at
// random. No pod may get an empty volume or other data in place of its own, and every app must run again when
// the operator follows the advice. Everything is real except containers and disks. make chaos runs many seeds.
func TestDiskAccidents(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 15, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) { runDiskAccidents(t, seed) })
	})
}

// TestRestoreWaitsForChoiceOfData restores a snapshot from before an accept-empty, while a node has the earlier
// data. Pods must wait, also without a server, until a user keeps that data.
func TestRestoreWaitsForChoiceOfData(t *testing.T) {
	skipIfRacing(t)

	cases := map[string]struct {
		prepare func(s *diskSim, other *diskNode)
		want    api.Reason
	}{
		"a node reports the newer data": {
			prepare: func(*diskSim, *diskNode) {},
			want:    api.ReasonDataAmbiguous,
		},
		"a node is off": {
			prepare: func(s *diskSim, other *diskNode) {
				s.hideNewerData()
				s.powerOff(other)
			},
			want: api.ReasonNodesUnreported,
		},
		"only the previous store knows of the newer data": {
			prepare: func(s *diskSim, _ *diskNode) {
				s.hideNewerData()
				s.replaced = []api.Ref{api.Volumes.Ref(s.ns, "files")}
			},
			want: api.ReasonDataAmbiguous,
		},
	}

	for name, test := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startDiskSim(t, 1)
				defer s.stop()

				time.Sleep(6 * time.Second)

				owner, other := s.nodes[0], s.nodes[1]
				if s.getFiles().Status.Node != owner.name {
					owner, other = other, owner
				}

				s.switchData(owner)
				test.prepare(s, other)
				s.restore()
				time.Sleep(15 * time.Second)
				s.bootAlone(owner)
				time.Sleep(5 * time.Second)

				files := s.getFiles()
				if st := files.Status; st.Reason != test.want || !strings.Contains(st.Message, "volume keep files") {
					t.Fatalf("got the status %+v, want %s and the way out", st, test.want)
				}

				isMounted := func() bool {
					st, err := owner.Storage.Inspect(files.Meta.UID)
					s.check(err)

					return st.IsMounted
				}
				if isMounted() {
					t.Fatal("a pod has the earlier data, although nobody has chosen it")
				}

				s.choose(files, "/keep", volumehold.Twin{StoredVolume: api.StoredVolume{ID: files.Meta.UID}})
				time.Sleep(time.Minute)

				if !isMounted() {
					t.Errorf("no pod has the data that was kept; the status is %+v", s.getFiles().Status)
				}
			})
		})
	}
}

// TestRestoreHoldsEmptyVolumeWithBackups restores a snapshot from before the first data of a volume.
func TestRestoreHoldsEmptyVolumeWithBackups(t *testing.T) {
	skipIfRacing(t)

	synctest.Test(t, func(t *testing.T) {
		s := startDiskSim(t, 1)
		defer s.stop()

		_, err := client.Of(s.client, api.Secrets).Put(s.ctx, &api.Secret{
			Meta: api.Meta{Namespace: s.ns, Name: "backup"},
			Spec: api.SecretSpec{Data: map[string]string{"RESTIC_PASSWORD": "x"}},
		})
		s.check(err)

		_, err = client.Of(s.client, api.Volumes).Put(s.ctx, &api.Volume{
			Meta: api.Meta{Namespace: s.ns, Name: "late"},
			Spec: api.VolumeSpec{
				Size:   "1Gi",
				Backup: &api.Backup{To: "s3:https://s3.example.com/b", Secret: api.SecretRef{Name: "backup"}},
			},
		})
		s.check(err)

		s.saveSnapshot()
		s.restore()
		s.applyApp("late", `{"image":"good:1","mounts":{"/late":{"volume":"late"}}}`)
		time.Sleep(time.Minute)

		late, err := client.Of(s.client, api.Volumes).Get(s.ctx, s.ns, "late")
		s.check(err)

		isHeld := late.Status.Phase == api.VolumeLost && len(s.listRunning("late")) == 0
		if !isHeld || !strings.Contains(late.Status.Message, "volume restore late") {
			t.Fatalf("got the status %+v, want a lost volume without pods, and the way out", late.Status)
		}

		s.choose(late, "/accept-empty", volumehold.Twin{})
		time.Sleep(time.Minute)

		if got := s.listRunning("late"); len(got) != 1 {
			t.Errorf("got the running pods %v after accept-empty, want one", got)
		}
	})
}

// TestAgentsCorrectRestoredPods restores a snapshot whose pods have an outdated status, and lower revisions than
// their agents have seen.
func TestAgentsCorrectRestoredPods(t *testing.T) {
	skipIfRacing(t)

	synctest.Test(t, func(t *testing.T) {
		s := startDiskSim(t, 1)
		defer s.stop()

		countRestarts := func() (n int) {
			time.Sleep(time.Minute)

			for _, pod := range s.listPods() {
				n += pod.Status.Containers[api.MainContainer].Restarts
			}

			return n
		}

		saved := countRestarts()
		s.saveSnapshot()

		for _, node := range s.nodes {
			s.bootAlone(node)
		}

		want := countRestarts()
		s.restore()

		if got := countRestarts(); got != want || want == saved {
			t.Errorf("got %d restarts, want %d as before the restore; the snapshot has %d", got, want, saved)
		}
	})
}

// TestPodReturnsWhileItIsRemoved restores a snapshot in which a pod has no node yet. Its agent begins to remove it,
// and the scheduler gives it the same node again.
func TestPodReturnsWhileItIsRemoved(t *testing.T) {
	skipIfRacing(t)

	synctest.Test(t, func(t *testing.T) {
		s := startDiskSim(t, 1)
		defer s.stop()

		s.applyApp("late", `{"image":"good:1","placement":{"require":{"disk":"ssd"}}}`)
		time.Sleep(time.Second)
		s.saveSnapshot()

		label := func() {
			node := &api.Node{Meta: api.Meta{Name: "w1", Labels: map[string]string{"disk": "ssd"}}}
			_, err := client.Of(s.client, api.Nodes).Put(s.ctx, node)
			s.check(err)
			time.Sleep(time.Minute)
		}

		label()
		s.nodes[0].RuntimePause.Begin(30 * time.Second) // delays the removal
		s.restore()
		time.Sleep(10 * time.Second)
		label()

		if got := s.countReady(""); got != 3 {
			s.dump()
			t.Errorf("got %d ready pods, want one of each of the three apps", got)
		}
	})
}

// TestRestoredPodWaitsForForgottenOne restores a snapshot with the previous pod of an ordinal, while the current one
// is slow to stop.
func TestRestoredPodWaitsForForgottenOne(t *testing.T) {
	skipIfRacing(t)

	synctest.Test(t, func(t *testing.T) {
		s := startDiskSim(t, 1)
		defer s.stop()

		s.applyApp("queue", `{"image":"ignores-term:1","stateful":{},"mounts":{"/q":{"volume":"q","size":"1Gi"}}}`)
		time.Sleep(time.Minute)
		s.saveSnapshot()

		restored := s.listRunning("queue")[0]
		s.check(client.Of(s.client, api.Pods).Delete(s.ctx, s.ns, restored, ""))
		time.Sleep(2 * time.Minute)
		s.restore()

		for range 120 {
			if got := s.listRunning("queue"); len(got) > 1 {
				t.Fatalf("got the running pods %v, want at most one", got)
			}

			time.Sleep(time.Second)
		}

		if got := s.listRunning("queue"); !slices.Equal(got, []string{restored}) {
			t.Errorf("got the running pods %v, want %s", got, restored)
		}
	})
}

// TestRestoreDoesNotUndoTheEndOfAPod restores a snapshot in which the pod of a job still runs.
func TestRestoreDoesNotUndoTheEndOfAPod(t *testing.T) {
	skipIfRacing(t)

	synctest.Test(t, func(t *testing.T) {
		s := startDiskSim(t, 1)
		defer s.stop()

		job := s.applyJob("report", `{"image":"exit-0-after-20s:1","retries":0}`)
		time.Sleep(10 * time.Second)
		s.saveSnapshot()
		time.Sleep(time.Minute)
		s.restore()

		if run := s.waitForRun("report", job.Meta.Generation, time.Minute); run.Phase != api.RunSucceeded {
			t.Errorf("got the run %+v, want one that has succeeded", run)
		}
	})
}

// listRunning returns the names of the pods of an app that have a running container.
func (s *diskSim) listRunning(app string) (names []string) {
	for _, node := range s.nodes {
		names = append(names, s.listRunningOn(node, app)...)
	}

	return names
}

func (s *diskSim) listRunningOn(node *diskNode, app string) (names []string) {
	containers, err := node.Runtime.List(s.ctx)
	s.check(err)

	for _, c := range containers {
		if name := c.Labels[plan.LabelPod]; c.State == runtime.Running && strings.HasPrefix(name, app+"-") {
			names = append(names, name)
		}
	}

	return names
}

func (s *diskSim) getFiles() *api.Volume {
	v, err := client.Of(s.client, api.Volumes).Get(s.ctx, s.ns, "files")
	s.check(err)

	return v
}

// hideNewerData takes the current data of the volume files from the disks.
func (s *diskSim) hideNewerData() {
	id := api.VolumeDataID(s.getFiles())
	for _, node := range s.nodes {
		s.check(node.Storage.Remove(s.ctx, id))
	}
}

// diskSim is one run of TestDiskAccidents.
type diskSim struct {
	*testCluster
	gpus    map[string]int // of the nodes that are added
	rng     *rand.Rand
	nodes   []*diskNode
	tunnels diskTunnels

	passiveSince *time.Time // for the next start of the server

	keys       *keys.Set
	store      *apiserver.MemoryStore
	running    atomic.Pointer[apiserver.Server] // nil while the server is stopped
	stopServer func()

	stopFollower func() // nil without a follower

	snapshot      *apiserver.MemoryStore
	savedExpected map[string]string // expected at the time of the snapshot
	replaced      []api.Ref         // the volumes of which a restore knows that they have got other data

	mu sync.Mutex
	// expected has the ID of the data that an app has written and that the store has recorded, by volume.
	expected map[string]string
	// survivors has the nodes that had data of a volume at the last restore, and still have that disk.
	survivors map[string][]*diskNode
	given     map[string]string // the ID of the data that a pod has got first, by pod UID
	// latest has the data that was in use at the last restore, by volume, until its disk is replaced or a user
	// chooses. It counts for more than what the snapshot says.
	latest map[string]storedData
	// writes has the number of writes that each volume has confirmed, if a moveSim writes.
	writes map[string]int64
}

// storedData is data on the disk of a node.
type storedData struct {
	id   string
	node *diskNode
}

// diskNode is a machine whose disk can be replaced.
type diskNode struct {
	*hollow.Node
	name        string
	subnet      string
	stop        func()      // stops the agent; nil while the machine is off
	losesReport atomic.Bool // reports of volumes get no response
	backup      disk

	handler       atomic.Pointer[http.Handler] // of the agent; nil while that is stopped
	losesTransfer atomic.Bool                  // the next request of a move to the node gets no response
}

// disk is what a node has stored.
type disk struct {
	volumes     map[string]hollow.Volume
	checkpoints map[string][]byte
}

// startDiskSim starts a server and two nodes, saves a snapshot, and declares the apps.
func startDiskSim(t *testing.T, seed uint64) *diskSim {
	s := startEmptyDiskSim(t, seed, 2)
	s.saveSnapshot()
	s.declare()

	return s
}

// startEmptyDiskSim starts a server and nodes.
func startEmptyDiskSim(t *testing.T, seed uint64, nodes int) *diskSim {
	s := &diskSim{
		testCluster: &testCluster{t: t, ctx: t.Context(), signals: newFakeSignals(), ns: api.DefaultNamespace},
		rng:         rand.New(rand.NewPCG(seed, 58)),
		expected:    map[string]string{},
		survivors:   map[string][]*diskNode{},
		given:       map[string]string{},
		latest:      map[string]storedData{},
		writes:      map[string]int64{},
	}

	var err error

	s.keys, err = keys.New("s1")
	s.check(err)
	s.startServer(apiserver.NewMemoryStore(), false)

	for i := range nodes {
		s.addDiskNode(i + 1)
	}

	time.Sleep(time.Second)

	return s
}

func (s *diskSim) stop() {
	for _, node := range s.nodes {
		s.powerOff(node)
	}

	s.stopServer()
}

func runDiskAccidents(t *testing.T, seed uint64) {
	s := startDiskSim(t, seed)
	defer s.stop()

	s.addFollower()

	for range 8 {
		s.pause()
		s.causeAccident()
	}

	for _, node := range s.nodes {
		node.losesReport.Store(false)
		s.powerOn(node)
	}

	s.declare()
	s.waitUntilRepaired()
}

func (s *diskSim) check(err error) {
	s.t.Helper()

	if err != nil {
		s.t.Fatal(err)
	}
}

// pause lets nearly no time pass, or enough for pods to start.
func (s *diskSim) pause() {
	pauses := []time.Duration{0, 100 * time.Millisecond, 2 * time.Second, 6 * time.Second}
	time.Sleep(pauses[s.rng.IntN(len(pauses))])
	synctest.Wait()
}

func (s *diskSim) causeAccident() {
	node := s.nodes[s.rng.IntN(len(s.nodes))]
	accidents := []struct {
		name  string
		cause func()
	}{
		{"save a snapshot", s.saveSnapshot},
		{"back up the disk", func() { s.backUp(node) }},
		{"restore the snapshot, and apply", s.restore},
		{"power off, restore the snapshot, and apply", func() {
			s.powerOff(node)
			s.restore()
		}},
		{"switch to other data, maybe power off, restore the snapshot, and apply", func() {
			s.switchData(node)

			if s.rng.IntN(2) == 0 {
				s.powerOff(s.nodes[s.rng.IntN(len(s.nodes))])
			}

			s.restore()
		}},
		{"lose the disk", func() { s.replaceDisk(node, disk{}) }},
		{"lose the disk of the volumes", func() {
			s.backUp(node)
			s.replaceDisk(node, disk{checkpoints: s.readDisk(node).checkpoints})
		}},
		{"roll back the disk", func() { s.replaceDisk(node, node.backup) }},
		{"delete the node and join again with an empty disk", func() { s.reinstall(node) }},
		{"boot without a server", func() { s.bootAlone(node) }},
		{"lose responses to reports", func() { node.losesReport.Store(true) }},
		{"follow the advice", s.followAdvice},
		{"follow the advice", s.followAdvice},
	}

	accident := accidents[s.rng.IntN(len(accidents))]
	s.t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), node.name, accident.name)
	accident.cause()
}

// startServer runs a server with its controllers on a store.
func (s *diskSim) startServer(store *apiserver.MemoryStore, isRestored bool) {
	s.config = apiserver.Config{
		Store:           store,
		Simulator:       dryrun.Simulator{},
		Planner:         &testPlanner{tc: s.testCluster},
		Keys:            s.keys,
		Tunnels:         &s.tunnels,
		ResetServers:    isRestored,
		ReplacedVolumes: s.replaced,
		PassiveSince:    s.passiveSince,
	}

	server, err := apiserver.Open(s.ctx, s.config)
	s.check(err)

	s.store = store
	s.server = server
	s.client = client.InProcess(server.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}))

	var serving, leading sync.WaitGroup

	serverCtx, stopServing := context.WithCancel(s.ctx)
	leaderCtx, stopLeading := context.WithCancel(s.ctx)
	system := server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "loops"})

	serving.Go(func() { _ = server.Run(serverCtx) }) // it ends only with its context
	leading.Go(func() { s.followLeadership(leaderCtx, system, server.Feed()) })
	s.running.Store(server)

	if s.stopFollower != nil {
		s.addFollower()
	}

	s.stopServer = sync.OnceFunc(func() {
		if s.stopFollower != nil {
			s.stopFollower()
		}

		s.running.Store(nil)
		stopLeading()
		leading.Wait()
		stopServing()
		serving.Wait()
		s.check(server.Close())
		synctest.Wait()
	})
}

// addFollower starts a follower, which stops and starts with the leader from now on.
func (s *diskSim) addFollower() { s.stopFollower = s.startFollower() }

func (s *diskSim) saveSnapshot() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.snapshot = s.store.Copy(0)
	s.savedExpected = maps.Clone(s.expected)
}

func (s *diskSim) restore() {
	skip := s.server.Revision() + 1000
	s.stopServer()
	s.mu.Lock()
	current := s.expected
	s.expected = maps.Clone(s.savedExpected)
	clear(s.survivors)
	s.mu.Unlock()

	for _, node := range s.nodes {
		for id, v := range node.Storage.Volumes() {
			if !v.IsUsed {
				continue
			}

			s.update(func() {
				name := v.Label.Name
				s.survivors[name] = append(s.survivors[name], node)

				if id == cmp.Or(s.latest[name].id, current[name]) {
					s.latest[name] = storedData{id: id, node: node}
				}
			})
		}
	}

	s.startServer(s.snapshot.Copy(skip), true)
	s.declare()
}

// switchData saves a snapshot, and follows the advice while a node lacks its volumes. Then they come back.
func (s *diskSim) switchData(node *diskNode) {
	s.saveSnapshot()
	s.backUp(node)
	s.replaceDisk(node, disk{})
	time.Sleep(6 * time.Second)
	synctest.Wait()
	s.followAdvice()
	time.Sleep(6 * time.Second)
	synctest.Wait()

	volumes := node.Storage.Volumes()
	maps.Copy(volumes, node.backup.volumes)
	node.Storage.SetVolumes(volumes)
}

func (s *diskSim) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	change()
}

// declare applies an app with a volume, and a stateful app.
func (s *diskSim) declare() {
	files := &api.Volume{Meta: api.Meta{Namespace: s.ns, Name: "files"}, Spec: api.VolumeSpec{Size: "1Gi"}}

	_, err := client.Of(s.client, api.Volumes).Put(s.ctx, files)
	s.check(err)

	s.applyApp("web", `{"image":"good:1","mounts":{"/files":{"volume":"files"}}}`)
	s.applyApp("db", `{"image":"good:1","stateful":{},"mounts":{"/data":{"volume":"data","size":"1Gi"}}}`)
}

// checkMount is the property of the simulation. A pod that has got data keeps it, and a node without a
// server cannot know that a user has chosen other data since.
func (s *diskSim) checkMount(p *api.Pod, name, id string, before hollow.Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if before.Writes < s.writes[name] {
		s.t.Errorf("pod %s starts on %s with %d of its %d writes", p.Meta.Name, name, before.Writes, s.writes[name])
	}

	want := s.given[p.Meta.UID]
	if s.running.Load() != nil {
		if id == s.expected[name] {
			want = id // a restore can take a pod from its node, and then it is placed again
		}

		want = cmp.Or(s.latest[name].id, want, s.expected[name])
	}

	hadData := s.expected[name] != "" || len(s.survivors[name]) > 0

	switch {
	case !before.IsUsed && hadData:
		s.t.Errorf("pod %s starts on an empty volume %s", p.Meta.Name, name)
	case !before.IsUsed:
		s.expected[name] = id
	case id != cmp.Or(want, id) || before.Label.Name != name:
		s.t.Errorf("pod %s starts on the data %s of %s, want %s of %s", p.Meta.Name, id, before.Label.Name, want, name)
	}

	s.given[p.Meta.UID] = id
}

func (s *diskSim) addDiskNode(number int) {
	node := &diskNode{name: fmt.Sprint("w", number), subnet: fmt.Sprintf("10.244.%d.0/24", number)}
	gate := func(w http.ResponseWriter, r *http.Request) { s.serveNode(node, w, r) }

	node.Node = hollow.New(hollow.Config{
		Name:   node.name,
		Client: client.InProcess(http.HandlerFunc(gate)),
		Subnet: netip.MustParsePrefix(node.subnet),
		GPUs:   s.gpus[node.name],
	})
	node.Storage.Mounted = s.checkMount

	s.nodes = append(s.nodes, node)
	s.tunnels.nodes.Store(node.name, node)
	s.register(node)
	s.powerOn(node)
}

func (s *diskSim) register(node *diskNode) {
	declared := &api.Node{Meta: api.Meta{Name: node.name}, Spec: api.NodeSpec{Subnet: node.subnet}}
	_, err := client.Of(s.client, api.Nodes).Create(s.ctx, declared)
	s.check(err)
}

// serveNode passes a request of a node to the server that runs now.
func (s *diskSim) serveNode(node *diskNode, w http.ResponseWriter, r *http.Request) {
	if server := s.running.Load(); server != nil {
		handler := server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: node.name})

		isLost := node.losesReport.Load() && r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/data")
		if !isLost {
			handler.ServeHTTP(w, r)
			return
		}

		handler.ServeHTTP(httptest.NewRecorder(), r)
	}

	http.Error(w, `{"status":503,"detail":"cannot reach the server"}`, http.StatusServiceUnavailable)
}

func (s *diskSim) powerOn(node *diskNode) {
	if node.stop != nil {
		return
	}

	var running sync.WaitGroup

	agent := node.Agent()
	node.handler.Store(new(agent.Handler()))

	ctx, cancel := context.WithCancel(s.ctx)
	running.Go(func() { _ = agent.Run(ctx) }) // it ends only with ctx

	node.stop = func() {
		node.handler.Store(nil)
		cancel()
		running.Wait()
	}
	s.signals.set(node.name, health.GossipAlive, agentConnected)
}

func (s *diskSim) powerOff(node *diskNode) {
	if node.stop == nil {
		return
	}

	node.stop()
	node.stop = nil
	node.losesReport.Store(false)
	node.Reboot()
	s.signals.set(node.name, health.GossipDead, agentDisconnected)
}

func (s *diskSim) readDisk(node *diskNode) disk {
	checkpoints, err := node.Store.Load()
	s.check(err)

	return disk{volumes: node.Storage.Volumes(), checkpoints: checkpoints}
}

// backUp copies the disk of a node, without volumes that are still empty: older contents of the right data are
// what a backup is for, so they are no fault.
func (s *diskSim) backUp(node *diskNode) {
	node.backup = s.readDisk(node)
	maps.DeleteFunc(node.backup.volumes, func(_ string, v hollow.Volume) bool { return !v.IsUsed })
}

func (s *diskSim) replaceDisk(node *diskNode, next disk) {
	s.powerOff(node)
	node.Storage.SetVolumes(next.volumes)
	node.Store = &pod.CheckpointMemory{}

	for uid, checkpoint := range next.checkpoints {
		s.check(node.Store.Save(uid, checkpoint))
	}

	// Nothing can know of data that neither the store nor a disk has.
	s.update(func() {
		for name, nodes := range s.survivors {
			s.survivors[name] = slices.DeleteFunc(nodes, func(n *diskNode) bool { return n == node })
		}

		maps.DeleteFunc(s.latest, func(_ string, data storedData) bool { return data.node == node })
	})
	s.pause()
	s.powerOn(node)
}

func (s *diskSim) reinstall(node *diskNode) {
	s.replaceDisk(node, disk{})
	s.powerOff(node)
	s.check(client.Of(s.client, api.Nodes).Delete(s.ctx, "", node.name, ""))
	s.pause()
	s.register(node)
	s.powerOn(node)
}

// bootAlone reboots a node while no server runs, and waits until it starts the pods of its checkpoints.
func (s *diskSim) bootAlone(node *diskNode) {
	s.stopServer()
	s.powerOff(node)
	s.powerOn(node)
	time.Sleep(17 * time.Second)
	s.startServer(s.store.Copy(0), false)
}

// followAdvice keeps or adopts data for each lost volume, or accepts an empty one if there is none.
func (s *diskSim) followAdvice() {
	volumes, _, err := client.Of(s.client, api.Volumes).List(s.ctx, s.ns, nil)
	s.check(err)

	nodes, _, err := client.Of(s.client, api.Nodes).List(s.ctx, "", nil)
	s.check(err)

	for _, v := range volumes {
		if v.Status.Phase != api.VolumeLost {
			continue
		}

		var choice volumehold.Twin

		action := "/accept-empty"
		if twins := volumehold.FindTwins(v, nodes); len(twins) > 0 {
			action = "/adopt"
			choice = twins[s.rng.IntN(len(twins))]
		}

		if v.Status.Reason == api.ReasonDataAmbiguous && (choice.ID == "" || s.rng.IntN(2) == 0) {
			action = "/keep"
			choice.ID = api.VolumeDataID(v)
		}

		s.choose(v, action, choice)
	}
}

// choose decides as a user which data a volume has.
func (s *diskSim) choose(v *api.Volume, action string, choice volumehold.Twin) {
	s.t.Logf("%s %s %s, because of %s", action, v.Meta.Name, choice.ID, v.Status.Reason)
	s.update(func() {
		s.expected[v.Meta.Name] = choice.ID
		delete(s.survivors, v.Meta.Name)
		delete(s.latest, v.Meta.Name)
	})

	path := client.Path(api.Volumes.Info(), s.ns, v.Meta.Name) + action

	var query url.Values
	if action == "/adopt" {
		query = url.Values{"node": {choice.Node}, "id": {choice.ID}}
	}

	s.check(s.client.Call(s.ctx, http.MethodPost, path, query, nil, nil))
	synctest.Wait()
}

// waitUntilRepaired follows the advice until both apps run. No volume may be lost although its node has the data.
func (s *diskSim) waitUntilRepaired() {
	for range 30 {
		time.Sleep(11 * time.Second)
		synctest.Wait()

		volumes, _, err := client.Of(s.client, api.Volumes).List(s.ctx, s.ns, nil)
		s.check(err)

		for _, v := range volumes {
			for _, node := range s.nodes {
				hasData := node.name == v.Status.Node && node.Storage.Volumes()[api.VolumeDataID(v)].IsUsed
				if hasData && v.Status.IsHeld() && v.Status.Reason != api.ReasonDataAmbiguous {
					s.t.Errorf("node %s has the data of %s, but its status is %+v", node.name, v.Meta.Name, v.Status)
				}
			}
		}

		if s.countReady("") == 2 {
			return
		}

		s.followAdvice()
	}

	s.dump()
	s.t.Fatal("the apps do not run again")
}
