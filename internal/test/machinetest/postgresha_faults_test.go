//go:build linux && long

package machinetest

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// haFault breaks something. It repairs that only after the clients have written again, where they can.
type haFault struct {
	name   string
	inject func(*haCluster, *testing.T)
}

func TestPostgresHASurvivesPowerCuts(t *testing.T) {
	mustSurviveFaults(t, []haFault{
		{"power cut of the primary", (*haCluster).cutPrimary},
		{"power cut of a standby", (*haCluster).cutStandby},
		{"power cut with lagging standbys", (*haCluster).cutPrimaryWithLag},
		{"power cut with the leading server", (*haCluster).cutPrimaryAndLeader},
		{"power cut during a bulk load", (*haCluster).cutPrimaryInBulkLoad},
		{"power cut while S3 hangs", (*haCluster).cutPrimaryWithoutS3},
		{"cold start", func(c *haCluster, t *testing.T) { c.cycleAllPower(t) }},
	})
}

func TestPostgresHASurvivesPauses(t *testing.T) {
	mustSurviveFaults(t, []haFault{
		{"expired key", (*haCluster).expireKey},
		{"stalled standbys", (*haCluster).stallStandbys},
		{"standbys that do not apply", (*haCluster).pauseReplay},
		{"partition", (*haCluster).partitionPrimary},
		{"paused primary", (*haCluster).pausePrimary},
		{"paused machine", (*haCluster).pauseMachine},
		{"paused etcd", (*haCluster).pauseEtcdTwice},
		{"killed postgres", (*haCluster).killPostgres},
	})
}

func TestPostgresHASurvivesReplacements(t *testing.T) {
	mustSurviveFaults(t, []haFault{
		{"switchover while S3 is down", (*haCluster).switchOverWithoutS3},
		{"drain", (*haCluster).drainPrimary},
		{"update of PostgreSQL", func(c *haCluster, t *testing.T) { c.updatePostgres(t) }},
		{"update of etcd and PostgreSQL", (*haCluster).updateImage},
		{"lost disk of the primary", func(c *haCluster, t *testing.T) { c.loseDisk(t, c.database.findPrimary(t)) }},
		{"lost disk of a standby", func(c *haCluster, t *testing.T) { c.loseDisk(t, c.findSynchronousStandby(t)) }},
		{"lost disk while S3 is down", (*haCluster).loseDiskWithoutS3},
	})
}

// mustSurviveFaults takes postgres-ha through 8 faults in random order, each kind at least once.
// CLUSTERD_SEED repeats an order, and CLUSTERD_FAULTS is another number. Each fault is a subtest.
func mustSurviveFaults(t *testing.T, kinds []haFault) {
	count, err := strconv.Atoi(cmp.Or(os.Getenv("CLUSTERD_FAULTS"), "8"))
	if err != nil {
		t.Fatalf("CLUSTERD_FAULTS must be a number: %v", err)
	}

	random := newRandom(t)
	faults := chooseFaults(random, kinds, count)

	machines := startPoweredCluster(t, "faults", 5, 3)
	s3 := s3test.StartTLSAt(t, findOwnAddress(t, machines.serverAddress(t, "s1")))
	machines.storeBackupSecret(t, s3, s3test.Secret("right"))

	c := startHACluster(
		t,
		machines,
		fmt.Sprintf(`backup = { to = %q, secret = { name = "backup" } }`, s3.Location("prod")),
	)
	c.random = random
	c.s3 = s3
	c.s3KeyID = s3test.AccessKeyID

	for _, fault := range faults {
		if !t.Run(fault.name, func(t *testing.T) { c.mustSurvive(t, fault) }) {
			return
		}
	}

	// It fails unless the write-ahead log of the last primary reaches S3, and no fault has left a gap.
	c.must(t, "job", "run", "db-archive")
}

// TestPostgresHALosesAsynchronousCommits shows that mustSurviveFaults can fail: one of the power cuts loses commits
// without a synchronous standby.
func TestPostgresHALosesAsynchronousCommits(t *testing.T) {
	c := startHACluster(t, startPoweredCluster(t, "async", 4, 1), `parameters = { synchronous_commit = "local" }`)
	defer c.explainFailure(t, time.Now())

	c.cutPrimaryWithLag(t)
	c.database.waitForMembers(t)

	if lost := len(c.findLostCommits(t)); lost < laggingCommits*committingClients {
		t.Errorf("got %d lost commits, want at least %d", lost, laggingCommits*committingClients)
	} else {
		t.Logf("%d of %d acknowledged commits are lost", lost, len(c.commits.list()))
	}
}

// newRandom returns random numbers with the seed CLUSTERD_SEED, or with a new one, which it logs.
func newRandom(t testing.TB) *rand.Rand {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("CLUSTERD_SEED"), fmt.Sprint(rand.Uint32())), 10, 64)
	if err != nil {
		t.Fatalf("CLUSTERD_SEED must be a number: %v", err)
	}

	t.Logf("repeat this run with CLUSTERD_SEED=%d", seed)

	return rand.New(rand.NewPCG(seed, 0))
}

// chooseFaults returns count faults in random order. It has no kind twice before it has all of them.
func chooseFaults(random *rand.Rand, kinds []haFault, count int) (faults []haFault) {
	for len(faults) < count {
		for _, i := range random.Perm(len(kinds)) {
			faults = append(faults, kinds[i])
		}
	}

	faults = faults[:count]
	random.Shuffle(count, func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })

	return faults
}

func (c *haCluster) mustSurvive(t *testing.T, fault haFault) {
	start := time.Now()
	defer c.explainFailure(t, start)

	fault.inject(c, t)
	c.waitForRecovery(t)

	if lost := c.findLostCommits(t); len(lost) > 0 {
		t.Errorf("%d acknowledged commits are lost, the first at %s", len(lost), lost[0].at)
	}

	c.module.mustBeEmpty(t)

	pause, _ := c.commits.findPause(start)
	t.Logf("checked %d commits; the longest pause was %s", len(c.commits.list()), pause.Round(100*time.Millisecond))
}

// waitForRecovery waits until the clients write, and the database can take the next fault.
func (c *haCluster) waitForRecovery(t testing.TB) {
	c.commits.waitForAllClients(t)
	c.waitForServers(t, len(c.serverDisks))
	c.database.waitForMembers(t)
	c.findSynchronousStandby(t)
	c.commits.waitForAllClients(t)
}

// explainFailure logs what the members and clients have printed since a time, if the test has failed.
func (c *haCluster) explainFailure(t testing.TB, since time.Time) {
	if !t.Failed() {
		return
	}

	for _, app := range []string{"app/db", "app/db-etcd", "app/client", "app/node-client"} {
		// A member that cannot start repeats its error, which must not hide the decision of Patroni before it.
		logs := c.try("logs", app, "--timestamps", "--tail", "3000", "--since", time.Since(since).String())
		t.Logf("%s\n%s", c.try("why", app), logs)
	}
}

// findSynchronousStandby waits for a standby that confirms commits.
func (c *haCluster) findSynchronousStandby(t testing.TB) (standby *api.Pod) {
	const query = "SELECT application_name FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')"

	testkit.EventuallyNoError(t, "a standby is synchronous", func() error {
		names := c.database.trySQL(query)

		for _, p := range c.pods(t, "db") {
			if slices.Contains(strings.Fields(names), p.Spec.Member()) {
				standby = p
				return nil
			}
		}

		return fmt.Errorf("got %q", names)
	})

	return standby
}

// cutNode cuts the power of a node until the clients write without it.
func (c *haCluster) cutNode(t testing.TB, node string) {
	c.powerOff(t, node)
	c.commits.waitForAllClients(t)
	c.waitForVerdict(t, node, api.VerdictDead)
	c.powerOn(t, node)
}

func (c *haCluster) cutPrimary(t *testing.T) { c.cutNode(t, c.database.findPrimary(t).Spec.Node) }

func (c *haCluster) cutStandby(t *testing.T) { c.cutNode(t, c.findSynchronousStandby(t).Spec.Node) }

// laggingCommits is how many transactions cutPrimaryWithLag lets each client commit that no standby has.
const laggingCommits = 5

// cutPrimaryWithLag stops the replication, and cuts the power when the clients have either continued or wait for it.
func (c *haCluster) cutPrimaryWithLag(t *testing.T) {
	const countWaiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'"

	primary := c.database.findPrimary(t)

	senders := findInCgroup(t, primary.Meta.UID, "walsender")
	if len(senders) != 2 {
		t.Fatalf("got the WAL senders %v, want two", senders)
	}

	signalAll(senders, syscall.SIGSTOP)

	stoppedAt := time.Now()
	testkit.Eventually(t, "the clients continue, or wait for a standby", func() bool {
		return c.commits.countSince(stoppedAt) >= laggingCommits ||
			c.database.trySQL(countWaiting) == strconv.Itoa(committingClients)
	})

	c.cutNode(t, primary.Spec.Node)
}

func (c *haCluster) cutPrimaryAndLeader(t *testing.T) {
	node := c.database.findPrimary(t).Spec.Node
	server := c.leader(t)

	c.must(t, "dev", "link", server, "down", "--name", c.name)
	c.powerOff(t, node)
	cutPower(t, c.serverDisks[server], c.disk(server))
	c.must(t, "dev", "server", "stop", server, "--name", c.name)
	remountDisk(t, c.serverDisks[server], c.disk(server))

	c.commits.waitForAllClients(t)

	c.must(t, "dev", "link", server, "up", "--name", c.name)
	c.must(t, "dev", "server", "start", server, "--name", c.name)
	c.powerOn(t, node)
}

// cutPrimaryInBulkLoad cuts the power when a statement has written 64 MiB of log, so that the members differ widely.
func (c *haCluster) cutPrimaryInBulkLoad(t *testing.T) {
	node := c.database.findPrimary(t).Spec.Node
	start := c.database.mustSQL(t, "CREATE TABLE bulk (n int); SELECT pg_current_wal_lsn()")

	load := c.command(t.Context(), c.database.formatPsql("INSERT INTO bulk SELECT generate_series(1, 3000000)")...)
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = load.Wait() }) // it fails with the primary

	testkit.Eventually(t, "the load has written 64 MiB", func() bool {
		return c.database.trySQL(fmt.Sprintf("SELECT pg_current_wal_lsn() - '%s' > 64 * 2^20", start)) == "t"
	})

	c.cutNode(t, node)
	c.waitForRecovery(t)
	c.database.mustSQL(t, "DROP TABLE bulk")
}

// cutPrimaryWithoutS3 shows that a promotion does not need the archive.
func (c *haCluster) cutPrimaryWithoutS3(t *testing.T) {
	c.s3.SetFault(func(http.ResponseWriter, *http.Request) bool {
		<-t.Context().Done()
		return false
	})
	defer c.s3.SetFault(nil)

	c.cutPrimary(t)
}

func (c *haCluster) partitionPrimary(t *testing.T) {
	node := c.database.findPrimary(t).Spec.Node

	c.must(t, "dev", "link", node, "down", "--name", c.name)
	c.commits.waitForAllClients(t)
	c.must(t, "dev", "link", node, "up", "--name", c.name)
}

// pausePrimary freezes the pod of the primary until another member has taken over. Its node still reports it as the
// primary, and its kernel keeps the connections of the clients open.
func (c *haCluster) pausePrimary(t *testing.T) {
	pids := findInCgroup(t, c.database.findPrimary(t).Meta.UID, "")

	signalAll(pids, syscall.SIGSTOP)
	defer signalAll(pids, syscall.SIGCONT)

	c.commits.waitForAllClients(t)
}

// pauseMachine freezes the node of the primary until another member has taken over. It then wakes up as a second
// primary, with open transactions.
func (c *haCluster) pauseMachine(t *testing.T) {
	node := c.database.findPrimary(t).Spec.Node
	pids := findInCgroup(t, "/"+c.name+"/"+node, "")

	signalAll(pids, syscall.SIGSTOP)
	defer signalAll(pids, syscall.SIGCONT)

	c.must(t, "dev", "link", node, "down", "--name", c.name)
	c.commits.waitForAllClients(t)
	c.must(t, "dev", "link", node, "up", "--name", c.name)
}

// pauseEtcdTwice shows that the primary stays without etcd. For that it must reach both standbys, also when one of them
// has a new address.
func (c *haCluster) pauseEtcdTwice(t *testing.T) {
	timeline := c.getTimeline(t)

	c.pauseEtcd(t)
	c.waitForRecovery(t)

	standby := c.findSynchronousStandby(t)
	c.must(t, "delete", "pod/"+standby.Meta.Name)
	testkit.Eventually(t, "the standby has stopped", func() bool {
		return !slices.ContainsFunc(c.pods(t, "db"), func(p *api.Pod) bool { return p.Meta.UID == standby.Meta.UID })
	})
	c.waitForRecovery(t)

	c.pauseEtcd(t)
	c.waitForRecovery(t)

	if got := c.getTimeline(t) - timeline; got != 0 {
		t.Errorf("got %d promotions, want none", got)
	}
}

// pauseEtcd freezes etcd until the primary has decided to continue without it.
func (c *haCluster) pauseEtcd(t *testing.T) {
	primary := "pod/" + c.database.findPrimary(t).Meta.Name
	start := time.Now()

	for _, p := range c.pods(t, "db-etcd") {
		pids := findInCgroup(t, p.Meta.UID, "")

		signalAll(pids, syscall.SIGSTOP)
		defer signalAll(pids, syscall.SIGCONT)
	}

	testkit.Eventually(t, "the primary is in failsafe mode", func() bool {
		logs := c.try("logs", primary, "--since", time.Since(start).String())
		return strings.Contains(logs, "continue to run as a leader because failsafe mode is enabled")
	})
	c.commits.waitForAllClients(t)
}

func (c *haCluster) killPostgres(t *testing.T) {
	pids := findInCgroup(t, c.database.findPrimary(t).Meta.UID, "postgres -D ")
	endProcesses(t, syscall.SIGKILL, pids...)
}

// drainPrimary moves the primary with its volume to the spare node.
func (c *haCluster) drainPrimary(t *testing.T) {
	node := c.database.findPrimary(t).Spec.Node

	c.must(t, "node", "drain", node)
	c.waitForReplacements(t, "db", 3, node)
	c.must(t, "node", "undrain", node)
}

// updatePostgres changes the memory of the members, and returns the number of switchovers.
func (c *haCluster) updatePostgres(t testing.TB) (switchovers int) {
	c.settings.memoryMiB++
	return c.mustUpdate(t, "db")
}

// updateImage changes between two names of the image, which updates etcd and then PostgreSQL.
func (c *haCluster) updateImage(t *testing.T) {
	if c.settings.image == initialImageRef {
		c.settings.image = strings.TrimSpace(c.must(t, "image", "load", "-A", testkit.ImagePath(haImage)))
	} else {
		c.settings.image = initialImageRef
	}

	c.mustUpdate(t, "db-etcd", "db")
}

// mustUpdate applies the settings. That must replace each pod of the apps, with one switchover.
func (c *haCluster) mustUpdate(t testing.TB, apps ...string) (switchovers int) {
	before := get(t, c.cluster, api.Pods)
	timeline := c.getTimeline(t)

	c.apply(t)
	c.waitForRecovery(t)

	for _, app := range apps {
		for _, p := range c.pods(t, app) {
			if slices.ContainsFunc(before, func(old *api.Pod) bool { return old.Meta.UID == p.Meta.UID }) {
				t.Errorf("the apply did not replace %s", p.Meta.Name)
			}
		}
	}

	switchovers = c.getTimeline(t) - timeline
	if switchovers != 1 {
		t.Errorf("got %d switchovers, want 1", switchovers)
	}

	return switchovers
}

// getTimeline returns the timeline of the primary, which each promotion increments.
func (c *haCluster) getTimeline(t testing.TB) int {
	out := c.database.mustSQL(t, "SELECT timeline_id FROM pg_split_walfile_name(pg_walfile_name(pg_current_wal_lsn()))")

	timeline, err := strconv.Atoi(out)
	if err != nil {
		t.Fatalf("got the timeline %q", out)
	}

	return timeline
}

// loseDisk replaces the members of a node on other nodes. That node then returns without its volumes, as the spare.
func (c *haCluster) loseDisk(t *testing.T, member *api.Pod) {
	node := member.Spec.Node

	c.powerOff(t, node)

	dirs, _ := filepath.Glob(c.disk(node) + "/volumes/*")
	for _, dir := range dirs {
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}

	c.waitForVerdict(t, node, api.VerdictDead)
	c.must(t, "node", "confirm-off", node)

	for _, v := range get(t, c.cluster, api.Volumes) {
		if v.Status.Node == node {
			c.waitForOutput(t, string(api.VolumeLost), "get", "volume", v.Meta.Name)
			c.must(t, "volume", "accept-empty", v.Meta.Name)
		}
	}

	c.waitForReplacements(t, "db-etcd", 3, node)
	c.waitForReplacements(t, "db", 3, node)
	c.powerOn(t, node)
}

// findInCgroup returns the processes whose cgroup and command line contain these texts. There must be one.
func findInCgroup(t testing.TB, cgroup, command string) []int {
	t.Helper()

	pids := slices.DeleteFunc(processes(t, command), func(pid int) bool {
		groups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		return !strings.Contains(string(groups), cgroup)
	})
	if len(pids) == 0 {
		t.Fatalf("found no process %q in the cgroup %s", command, cgroup)
	}

	return pids
}

// signalAll sends a signal to those processes that still exist.
func signalAll(pids []int, signal syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, signal)
	}
}
