package controller

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver"
)

// TestDriverAccidents cuts off nodes, restarts daemons, restores the store and loses answers of a driver, at random.
// A disk never has two nodes, all pods recover, and nothing is left in the driver after the deletion.
func TestDriverAccidents(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 6, func(t *testing.T, seed uint64) {
		runDriverSim(t, seed, &hollow.Array{}, func(s *driverSim) {
			s.addFollower()

			for range 8 {
				s.causeAccident()
			}

			s.array.SetFault(nil)
			s.waitUntilReady()
			s.deleteAll()
		})
	})
}

// TestDiskLeavesIsolatedNode cuts off the node of an app that is not stateful.
func TestDiskLeavesIsolatedNode(t *testing.T) {
	for name, isPassive := range map[string]bool{"the driver fences": false, "an operator fences": true} {
		t.Run(name, func(t *testing.T) {
			runDriverSim(t, 1, &hollow.Array{IsPassive: isPassive}, func(s *driverSim) {
				first := s.findWriter()
				s.setCutOff(first, true)

				if isPassive {
					s.watch(time.Minute)

					if st := s.getVolume("disk").Status; st.Reason != api.ReasonStillAttached || s.findWriter() != nil {
						s.t.Fatalf("got the status %+v, want %s and no writer", st, api.ReasonStillAttached)
					}

					s.expectCause("db", api.ReasonStillAttached)
					s.confirmOff(first)
				}

				s.waitFor("another node has the disk", time.Minute, func() bool {
					s.checkDisk()
					return s.findWriter() != nil && s.findWriter() != first
				})
			})
		})
	}
}

// TestPassiveClusterLeavesDisksAlone checks that pods keep running after a restore, and that a disk leaves a node that
// seems dead only after the activation.
func TestPassiveClusterLeavesDisksAlone(t *testing.T) {
	runDriverSim(t, 1, &hollow.Array{}, func(s *driverSim) {
		first := s.findWriter()
		pods := s.listReady("db")
		attached := fmt.Sprint(s.getStored("disk").Attached)
		skip := s.server.Revision() + 1000

		s.stopServer()
		s.passiveSince = new(api.Now())
		s.startServer(s.snapshot.Copy(skip), true)
		s.watch(time.Minute)

		if got := s.listReady("db"); !slices.Equal(got, pods) || s.findWriter() != first {
			s.t.Fatalf("got the ready pods %v, want %v", got, pods)
		}

		s.setCutOff(first, true)
		s.watch(time.Minute)
		s.expectCause("db", api.ReasonClusterPassive)

		if got := fmt.Sprint(s.getStored("disk").Attached); got != attached {
			s.t.Fatalf("the disk is attached to %s, want %s", got, attached)
		}

		s.check(s.client.Call(s.ctx, http.MethodPost, api.ActivatePath, nil, nil, nil))
		s.waitFor("another node has the disk", 2*time.Minute, func() bool {
			s.checkDisk()
			return s.findWriter() != nil && s.findWriter() != first
		})
	})
}

// TestSharedVolumeOfDriver takes a volume on two nodes through its life.
func TestSharedVolumeOfDriver(t *testing.T) {
	runDriverSim(t, 1, &hollow.Array{}, func(s *driverSim) {
		before := s.listReady("web")

		s.stopServer()
		s.watch(time.Minute)

		if s.findWriter() != nil || s.countRunning("web") != 2 {
			s.t.Fatal("without servers, the pod of the disk must stop, and those of the shared volume must not")
		}

		s.startServer(s.store.Copy(0), false)
		s.restartAgent(s.nodes[0])
		s.putVolume("files", "2Gi", api.WritersCluster)
		s.waitFor("both mounts have grown", time.Minute, func() bool {
			return maps.Equal(s.getStored("files").Mounted, map[string]int64{"w1": 2 << 30, "w2": 2 << 30})
		})

		if got := s.getStored("files").Parameters["tier"]; got != "fast" || !slices.Equal(s.listReady("web"), before) {
			s.t.Fatalf("got the tier %q and the pods %v, want fast and %v", got, s.listReady("web"), before)
		}

		if got := s.getStored("files"); got.Name != s.ns+"/files" || got.FSType != "xfs" {
			s.t.Fatalf("got %+v, want the namespace and name of the volume, and mounts with xfs", got)
		}

		s.nodes[0].Drivers.HangMounts()
		s.watch(45 * time.Second)

		if got := s.listReady("web"); !slices.Equal(got, before) {
			s.t.Fatalf("got the pods %v while a mount is only slow, want %v", got, before)
		}

		s.waitFor("the pod of the hung mount is replaced", time.Minute, func() bool {
			return len(s.listReady("web")) == 2 && !slices.Equal(s.listReady("web"), before)
		})
	})
}

// TestDrainStopsDriverLast drains the node of a disk whose detachment fails for a while.
func TestDrainStopsDriverLast(t *testing.T) {
	runDriverSim(t, 1, &hollow.Array{}, func(s *driverSim) {
		node := s.findWriter()
		s.array.SetFault(func(api.DriverAction) (bool, error) { return false, errors.New("the array is busy") })
		s.setDrain(node, &api.Drain{})
		s.watch(time.Minute)

		st := s.getVolume("disk").Status
		if st.Reason != api.ReasonDriverError || !strings.Contains(st.Message, "is busy") {
			s.t.Errorf("got the status %+v, want the error of the driver", st)
		}

		if got := s.countRunning("driver"); got != 2 {
			s.t.Errorf("got %d drivers while the drained node has volumes, want 2", got)
		}

		s.array.SetFault(nil)
		s.waitFor("the disk has moved, and the driver has stopped", 2*time.Minute, func() bool {
			return s.findWriter() != nil && s.countRunning("driver") == 1
		})
	})
}

// TestDiskWaitsForItsUnmount drains the node of a disk that its driver fails to unmount for a while.
func TestDiskWaitsForItsUnmount(t *testing.T) {
	runDriverSim(t, 1, &hollow.Array{}, func(s *driverSim) {
		node := s.findWriter()
		node.Drivers.FailUnmounts(errors.New("the device is busy"))

		// A mount that breaks during the first rollout would fail that, and no pod would be replaced.
		for _, app := range []string{"db", "web"} {
			s.requirePhase(s.waitForRollout(app, 1, time.Minute), api.RolloutComplete)
		}

		// A failed unmount must not keep pods from a new mount on the same node.
		before := s.listReady("web")

		node.Drivers.KillMounts()
		s.waitFor("the pod of the broken mount is replaced", 2*time.Minute, func() bool {
			return len(s.listReady("web")) == 2 && !slices.Equal(s.listReady("web"), before)
		})
		s.setDrain(node, &api.Drain{})
		s.watch(time.Minute)

		st := s.getVolume("disk").Status
		if !strings.Contains(st.Message, "is busy") || !s.getStored("disk").Attached[node.name] {
			s.t.Errorf("got the status %+v, want the error of the driver, and no detachment", st)
		}

		node.Drivers.FailUnmounts(nil)
		s.waitFor("the disk has moved, and the driver has stopped", 2*time.Minute, func() bool {
			return s.findWriter() != nil && s.countRunning("driver") == 1
		})
	})
}

func TestRefusedSizeOfDriverIsCorrected(t *testing.T) {
	for _, refused := range []api.Memory{"64Mi", "8Gi"} {
		runDriverSim(t, 1, &hollow.Array{MinSize: 1 << 30, MaxSize: 4 << 30}, func(s *driverSim) {
			s.putVolume("third", refused, api.WritersPod)
			s.applyApp("cache", `{"image":"good:1","mounts":{"/data":{"volume":"third"}}}`)
			time.Sleep(2 * time.Minute)
			synctest.Wait()

			if st := s.getVolume("third").Status; !strings.Contains(st.Message, "out of range") {
				s.t.Fatalf("%s: got the status %+v, want the error of the driver", refused, st)
			}

			pods := s.listPods()
			pod := pods[slices.IndexFunc(pods, func(p *api.Pod) bool { return p.Spec.App == "cache" })]

			lines := explain.FailureLines(explain.DeadlineCause(pod, "no progress"), api.Apps.Ref(s.ns, "cache"))
			if fix := lines[len(lines)-1]; !strings.Contains(fix, "size") {
				s.t.Errorf("%s: got %q after the deadline, want advice on the size", refused, fix)
			}

			s.putVolume("third", "2Gi", api.WritersPod)
			s.waitFor("the volume has the corrected size", 5*time.Second, func() bool {
				return s.getStored("third").Size == 2<<30
			})
		})
	}
}

func TestDriverThatDoesNotDescribeItsNodeIsShown(t *testing.T) {
	runDriverSim(t, 1, &hollow.Array{}, func(s *driverSim) {
		node := s.nodes[0]
		node.Drivers.FailDescriptions(errors.New("no metadata service"))
		s.restartAgent(node)
		s.watch(20 * time.Second)
		s.expectCause("driver", api.ReasonDriverError)

		node.Drivers.FailDescriptions(nil)
		s.waitFor("the node has the driver, and no failure", time.Minute, func() bool {
			n, err := client.Of(s.client, api.Nodes).Get(s.ctx, "", node.name)
			s.check(err)

			return len(n.Status.Drivers) == 1 && len(n.Status.DriverFailures) == 0
		})
	})
}

// TestDiskStaysInItsZone checks that pods run only where their disk can be attached.
func TestDiskStaysInItsZone(t *testing.T) {
	runDriverSimIn(t, 1, &hollow.Array{}, [2]string{"a", "b"}, func(s *driverSim) {
		s.setDrain(s.findWriter(), &api.Drain{})
		s.waitFor("the pod says why it has no node", time.Minute, func() bool {
			return slices.ContainsFunc(s.listPods(), func(p *api.Pod) bool {
				return strings.Contains(p.Status.Message, "1 node lacks the topology of volume disk")
			})
		})
	})
}

// driverSim is a cluster with two real agents, a driver, an app db with a disk, and an app web with a shared volume.
type driverSim struct {
	*diskSim
	array *hollow.Array
	nodes []*driverNode

	diskHandle string // known once the pods have been ready
}

type driverNode struct {
	*diskNode
	isCut      atomic.Bool
	cutHandler *http.Handler // of the agent, while the server cannot reach it
}

func runDriverSim(t *testing.T, seed uint64, array *hollow.Array, test func(*driverSim)) {
	runDriverSimIn(t, seed, array, [2]string{}, test)
}

func runDriverSimIn(t *testing.T, seed uint64, array *hollow.Array, zones [2]string, test func(*driverSim)) {
	skipIfRacing(t)

	synctest.Test(t, func(t *testing.T) {
		s := &driverSim{array: array, diskSim: &diskSim{
			testCluster: &testCluster{t: t, ctx: t.Context(), signals: newFakeSignals(), ns: api.DefaultNamespace},
			rng:         rand.New(rand.NewPCG(seed, 95)),
		}}

		var err error

		s.keys, err = keys.New("s1")
		s.check(err)

		for i, zone := range zones {
			s.addDriverNode(i+1, zone)
		}

		s.startServer(apiserver.NewMemoryStore(), false)

		defer func() { s.stopServer() }()

		for _, node := range s.nodes {
			s.setDrain(node, nil)
			s.powerOn(node.diskNode)

			defer s.powerOff(node.diskNode)
		}

		s.declareAll()
		s.waitUntilReady()
		s.snapshot = s.store.Copy(0)
		test(s)
	})
}

func (s *driverSim) addDriverNode(number int, zone string) {
	subnet := fmt.Sprintf("10.244.%d.0/24", number)
	node := &driverNode{diskNode: &diskNode{name: fmt.Sprint("w", number), subnet: subnet}}
	gate := func(w http.ResponseWriter, r *http.Request) {
		server := s.running.Load()
		if server == nil || node.isCut.Load() {
			http.Error(w, `{"status":503,"detail":"cannot reach the server"}`, http.StatusServiceUnavailable)
			return
		}

		server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: node.name}).ServeHTTP(w, r)
	}

	node.Node = hollow.New(hollow.Config{
		Name:   node.name,
		Client: client.InProcess(http.HandlerFunc(gate)),
		Subnet: netip.MustParsePrefix(node.subnet),
		Array:  s.array,
		Zone:   zone,
	})
	s.nodes = append(s.nodes, node)
	s.tunnels.nodes.Store(node.name, node.diskNode)
}

func (s *driverSim) restartAgent(node *driverNode) {
	node.stop()
	node.stop = nil
	s.powerOn(node.diskNode)
}

func (s *driverSim) setCutOff(node *driverNode, isCut bool) {
	node.isCut.Store(isCut)
	node.cutHandler = node.handler.Swap(node.cutHandler)

	if isCut {
		s.signals.set(node.name, health.GossipDead, agentDisconnected)
	} else {
		s.signals.set(node.name, health.GossipAlive, agentConnected)
	}
}

// expectCause requires that why names a reason for an app.
func (s *driverSim) expectCause(app string, want api.Reason) {
	var why api.Explanation
	s.check(s.client.Call(s.ctx, http.MethodGet, client.Path(api.Apps.Info(), s.ns, app)+"/why", nil, nil, &why))

	if !slices.ContainsFunc(why.Causes, func(c api.Finding) bool { return c.Reason == want }) {
		s.t.Errorf("got the causes %+v, want %s", why.Causes, want)
	}
}

func (s *driverSim) confirmOff(node *driverNode) {
	nodes := client.Of(s.client, api.Nodes)

	n, err := nodes.Get(s.ctx, "", node.name)
	s.check(err)

	n.Status.Off.Since = n.Status.Health.Since
	_, err = nodes.PutPart(s.ctx, n, "off")
	s.check(err)
}

func (s *driverSim) setDrain(node *driverNode, drain *api.Drain) {
	n := &api.Node{Meta: api.Meta{Name: node.name}, Spec: api.NodeSpec{Subnet: node.subnet, Drain: drain}}
	_, err := client.Of(s.client, api.Nodes).Put(s.ctx, n)
	s.check(err)
}

func (s *driverSim) declareAll() {
	s.setNamespace(api.NamespaceSpec{Allow: &api.Allow{Privileged: new(true), Drivers: []string{"array"}}})
	s.putVolume("disk", "1Gi", api.WritersPod)
	s.putVolume("files", "1Gi", api.WritersCluster)
	s.applyApp("driver", `{"image":"good:1","per_node":true,"security":{"privileged":true},
		"driver":{"name":"array","parameters":{"tier":"fast","csi.storage.k8s.io/fstype":"xfs"}}}`)
	s.applyApp("db", `{"image":"good:1","mounts":{"/data":{"volume":"disk"}}}`)
	s.applyApp("web", `{"image":"good:1","per_node":true,"mounts":{"/files":{"volume":"files"}}}`)
}

func (s *driverSim) putVolume(name string, size api.Memory, writers string) {
	_, err := client.Of(s.client, api.Volumes).Put(s.ctx, &api.Volume{
		Meta: api.Meta{Namespace: s.ns, Name: name},
		Spec: api.VolumeSpec{
			Size:               size,
			Writers:            writers,
			Driver:             &api.VolumeDriver{Name: "array"},
			DeletionProtection: new(false),
		},
	})
	s.check(err)
}

func (s *driverSim) getVolume(name string) *api.Volume {
	v, err := client.Of(s.client, api.Volumes).Get(s.ctx, s.ns, name)
	s.check(err)

	return v
}

func (s *driverSim) getStored(name string) hollow.ArrayVolume {
	return s.array.Volumes()[s.getVolume(name).Status.Driver.Handle]
}

// countRunningOn returns how many containers of an app run on a node.
func (s *driverSim) countRunningOn(node *driverNode, app string) (count int) {
	containers, err := node.Runtime.List(s.ctx)
	s.check(err)

	for _, c := range containers {
		if c.State == runtime.Running && strings.HasPrefix(c.Labels[plan.LabelPod], app+"-") {
			count++
		}
	}

	return count
}

func (s *driverSim) countRunning(app string) int {
	return s.countRunningOn(s.nodes[0], app) + s.countRunningOn(s.nodes[1], app)
}

// findWriter returns the node on which the app with the disk runs, or nil.
func (s *driverSim) findWriter() *driverNode {
	for _, node := range s.nodes {
		if s.countRunningOn(node, "db") > 0 {
			return node
		}
	}

	return nil
}

func (s *driverSim) listReady(app string) (names []string) {
	for _, pod := range s.listPods() {
		if pod.Spec.App == app && pod.Status.Ready {
			names = append(names, pod.Meta.Name)
		}
	}

	return names
}

// checkDisk is the property of the simulation.
func (s *driverSim) checkDisk() {
	stored := s.array.Volumes()
	disk := stored[s.diskHandle]
	writers := s.countRunning("db")

	if writers > 1 || len(disk.Attached) > 1 || len(disk.Mounted) > 1 || len(stored) > 2 {
		s.t.Fatalf("got %d writers of the disk %+v among %d volumes, want one node and two volumes",
			writers, disk, len(stored))
	}
}

// watch lets time pass, and checks the property meanwhile.
func (s *driverSim) watch(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		synctest.Wait()
		s.checkDisk()
	}
}

func (s *driverSim) waitUntilReady() {
	s.t.Helper()

	defer func() {
		if s.t.Failed() {
			s.t.Logf("the volumes have %+v and %+v", s.getVolume("disk").Status, s.getVolume("files").Status)
		}
	}()

	s.waitFor("all pods are ready", 5*time.Minute, func() bool {
		s.checkDisk()

		isRunning := s.countRunning("db") == 1 && s.countRunning("web") == 2

		return isRunning && len(s.listReady("db")) == 1 && len(s.listReady("web")) == 2
	})

	s.diskHandle = s.getVolume("disk").Status.Driver.Handle
}

func (s *driverSim) deleteAll() {
	for _, app := range []string{"db", "web"} {
		s.check(client.Of(s.client, api.Apps).Delete(s.ctx, s.ns, app, ""))
		s.waitFor("app "+app+" is gone", 2*time.Minute, func() bool { return s.getApp(app) == nil })
	}

	for _, name := range []string{"disk", "files"} {
		s.check(client.Of(s.client, api.Volumes).Delete(s.ctx, s.ns, name, ""))
	}

	s.waitFor("the volumes are gone", 2*time.Minute, func() bool {
		left, _, err := client.Of(s.client, api.Volumes).List(s.ctx, s.ns, nil)
		return err == nil && len(left) == 0 && len(s.array.Volumes()) == 0
	})
}

func (s *driverSim) causeAccident() {
	node := s.nodes[s.rng.IntN(len(s.nodes))]
	pause := func() { s.watch([]time.Duration{0, time.Second, 8 * time.Second, 40 * time.Second}[s.rng.IntN(4)]) }

	accidents := map[string]func(){
		"restart the agent": func() { s.restartAgent(node) },
		"kill the mounts":   node.Drivers.KillMounts,
		"cut off": func() {
			s.setCutOff(node, true)
			pause()
			s.setCutOff(node, false)
		},
		"cut the power": func() {
			s.powerOff(node.diskNode)
			pause()
			s.powerOn(node.diskNode)
		},
		"drain": func() {
			s.setDrain(node, &api.Drain{})
			pause()
			s.setDrain(node, nil)
		},
		"restart the server": func() {
			s.stopServer()
			s.startServer(s.store.Copy(0), false)
		},
		"restore the first snapshot": func() {
			skip := s.server.Revision() + 1000
			s.stopServer()
			s.startServer(s.snapshot.Copy(skip), true)
		},
		"lose every other answer of the driver": func() {
			calls := 0
			s.array.SetFault(func(api.DriverAction) (isApplied bool, err error) {
				if calls++; calls%2 == 1 {
					err = driver.ErrUnavailable
				}

				return true, err
			})
		},
	}

	name := slices.Sorted(maps.Keys(accidents))[s.rng.IntN(len(accidents))]
	s.t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), node.name, name)
	accidents[name]()
	pause()
}
