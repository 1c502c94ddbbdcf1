//go:build linux && long

package machinetest

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// A game day is one cluster with all features, which goes through bursts of operations and faults. It is judged while a
// fault lasts, and after each burst. A burst is a line of items, such as
//
//	release@4 hang-disk:leader@10+70
//
// An item has a name, the target of a fault, the second in which it begins, and how many seconds a fault lasts.

// Machines of a game day. The database has three members, so the fourth node lets a drain move one.
var (
	gameServers = []string{"s1", "s2", "s3"}
	gameNodes   = []string{"w1", "w2", "w3", "w4"}
)

func isServer(machine string) bool { return strings.HasPrefix(machine, "s") }

// gameday is the cluster of a game day, and what the test knows about it.
type gameday struct {
	poweredCluster

	addresses map[string]string      // by machine
	machines  map[string]*sync.Mutex // held while a machine's disk or daemon is not usable
	packages  string                 // see startHelpers
	s3        *s3test.Server
	outside   *outsideWorld
	timeline  timeline
	faults    int // in all bursts that have ended
	serial    atomic.Int64

	platform, shop, trial *gameState
	writers               map[string]*rowWriter // by app
	database              haDatabase
	databaseModule        *module
	commits               *commitLog
}

// TestGameday runs the bursts in CLUSTERD_BURSTS, separated by semicolons. Without any, it runs random ones for
// CLUSTERD_MINUTES. A seed fixes what happens and when, but not how it interleaves.
func TestGameday(t *testing.T) {
	minutes, err := strconv.Atoi(cmp.Or(os.Getenv("CLUSTERD_MINUTES"), "20"))
	if err != nil {
		t.Fatalf("CLUSTERD_MINUTES must be a number: %v", err)
	}

	var wanted [][]burstItem

	for line := range strings.FieldsFuncSeq(os.Getenv("CLUSTERD_BURSTS"), func(r rune) bool { return r == ';' }) {
		items, err := parseBurst(line)
		if err != nil {
			t.Fatal(err)
		}

		wanted = append(wanted, items)
	}

	random := newRandom(t)
	g := startGameday(t)

	for _, items := range wanted {
		g.runBurst(t, items)
	}

	for end := time.Now().Add(time.Duration(minutes) * time.Minute); wanted == nil && time.Now().Before(end); {
		g.runBurst(t, planBurst(random))
	}

	t.Logf("%d faults; %d and %d acknowledged rows, and %d commits", g.faults,
		len(g.writers["ledger"].list()), len(g.writers["notes"].list()), len(g.commits.list()))
}

func startGameday(t *testing.T) *gameday {
	testkit.Require(t, testkit.Program("restic", "fsfreeze"))

	dir := t.TempDir()
	serverConfig := filepath.Join(dir, "server.hcl")
	writeTestFile(t, serverConfig, "")
	t.Setenv("CLUSTERD_DEV_SERVER_CONFIG", serverConfig)

	g := &gameday{
		poweredCluster: startPoweredCluster(t, "gameday", len(gameNodes), len(gameServers)),
		addresses:      map[string]string{},
		machines:       map[string]*sync.Mutex{},
	}
	for _, machine := range slices.Concat(gameServers, gameNodes) {
		g.addresses[machine] = g.serverAddress(t, machine)
		g.machines[machine] = new(sync.Mutex)
	}

	// The original is on the disk of s1, which loses its power.
	original := g.clientEnv()["CLUSTERD_CACERT"]
	g.env = append(g.env, "CLUSTERD_CACERT="+filepath.Join(dir, "ca.crt"))
	runProgram(t, "cp", original, filepath.Join(dir, "ca.crt"))

	ip := findOwnAddress(t, g.addresses["s1"])
	g.s3 = s3test.StartAt(t, ip)
	g.outside = startOutsideWorld(t, ip)
	g.packages = g.startHelpers(t)

	for _, program := range []string{"clusterd", "nodeagent"} {
		breakProgram(t, g.packages, program, false)
	}

	secret := s3test.Secret("a-test-password")
	g.enableSnapshots(t, serverConfig, secret)
	g.loadImages(t, "nginx-1.0", "nginx-2.0")

	g.platform = g.newState(t, "platform",
		map[string]any{"driver": g.outside.address, "repository": g.s3.Location("volumes"), "s3_secret": secret})
	g.shop = g.newState(t, "shop", map[string]any{"release": 1, "config": 1})
	g.trial = g.newState(t, "trial", map[string]any{})
	g.startDatabase(t, ip)
	g.writers = map[string]*rowWriter{"ledger": g.startWriter(t, "ledger"), "notes": g.startWriter(t, "notes")}

	return g
}

// enableSnapshots restarts the servers with scheduled snapshots on S3.
func (g *gameday) enableSnapshots(t *testing.T, serverConfig string, secret map[string]string) {
	var variables strings.Builder
	for key, value := range secret {
		fmt.Fprintf(&variables, "%s=%s\n", key, value)
	}

	secretFile := filepath.Join(filepath.Dir(serverConfig), "snapshot.env")
	failOn(t, os.WriteFile(secretFile, []byte(variables.String()), 0o600))
	writeTestFile(t, serverConfig, fmt.Sprintf("snapshot_to = %q\nsnapshot_secret_file = %q\nsnapshot_schedule = %q\n",
		g.s3.Location("cluster"), secretFile, "*/4 * * * *"))

	for _, server := range gameServers {
		g.must(t, "dev", "server", "stop", server, "--name", g.name)
		g.start(t, server)
	}
}

// startDatabase starts postgres-ha, and a client that commits rows.
func (g *gameday) startDatabase(t *testing.T, ip string) {
	g.database = haDatabase{g.cluster, "db"}
	g.commits = startCommitLog(t, ip)
	g.databaseModule = g.database.create(t, g.database.format("")+fmt.Sprintf(`
resource "clusterd_app" "client" {
  name    = "client"
  image   = "postgres-ha:17"
  cpu     = "10m"
  command = ["python3", "-c", file(%q), %q, "%d", "1"]
  env     = { PGHOST = module.db.host, PGUSER = module.db.user, PGDATABASE = module.db.database }
  secrets = { PGPASSWORD = module.db.password }
  stop    = { grace_period = "1s" }
}
`, testkit.Path("internal/test/machinetest/testdata/commits.py"), ip, g.commits.address.Port))
	g.database.mustSQL(t, "CREATE TABLE commits (client int, id bigint); GRANT ALL ON commits TO app")
}

// burstItem is an operation or a fault of a burst.
type burstItem struct {
	name, target string // operations have no target
	at, seconds  int
}

func (i burstItem) String() string {
	if i.target == "" {
		return fmt.Sprintf("%s@%d", i.name, i.at)
	}

	return fmt.Sprintf("%s:%s@%d+%d", i.name, i.target, i.at, i.seconds)
}

var burstItemRE = regexp.MustCompile(`^([\w-]+)(?::(\w+))?@(\d+)(?:\+(\d+))?$`)

func parseBurst(line string) (items []burstItem, _ error) {
	for word := range strings.FieldsSeq(line) {
		match := burstItemRE.FindStringSubmatch(word)
		if match == nil {
			return nil, fmt.Errorf("an item must be OPERATION@SECOND or FAULT:TARGET@SECOND+SECONDS, got %q", word)
		}

		item := burstItem{name: match[1], target: match[2]}
		item.at, _ = strconv.Atoi(match[3])
		item.seconds, _ = strconv.Atoi(match[4]) // 0 if it is missing

		known := slices.Sorted(maps.Keys(gameOperations))
		if item.target != "" {
			known = slices.Sorted(maps.Keys(gameFaults))
		}

		if !slices.Contains(known, item.name) {
			return nil, fmt.Errorf("the name in %q must be one of %s", word, strings.Join(known, ", "))
		}

		items = append(items, item)
	}

	return items, nil
}

// planBurst returns some operations and faults. A third of the bursts have one long fault, in which most rules apply.
func planBurst(random *rand.Rand) (items []burstItem) {
	var operations, faults []string

	for _, name := range slices.Sorted(maps.Keys(gameOperations)) {
		operations = append(operations, slices.Repeat([]string{name}, gameOperations[name].weight)...)
	}

	for _, name := range slices.Sorted(maps.Keys(gameFaults)) {
		faults = append(faults, slices.Repeat([]string{name}, gameFaults[name].weight)...)
	}

	for range 4 {
		name := pickOne(random, operations...)
		if !slices.ContainsFunc(items, func(i burstItem) bool { return i.name == name }) {
			items = append(items, burstItem{name: name, at: random.IntN(16)})
		}
	}

	count := pickOne(random, 1, 1, 3, 4, 4, 5)
	for range count {
		fault := burstItem{name: pickOne(random, faults...), at: 2 + random.IntN(24), seconds: 70}
		fault.target = pickOne(random, gameFaults[fault.name].targets...)

		if count > 1 {
			fault.seconds = pickOne(random, 3, 10, 25, 25, 40, 70)
		}

		items = append(items, fault)
	}

	return items
}

func pickOne[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

// runBurst runs the items at their times under the eyes of the judges, and then checks the healed cluster. It ends the
// test if that has not recovered, because the next burst would fail for the same reason.
func (g *gameday) runBurst(t *testing.T, items []burstItem) {
	line := strings.Trim(fmt.Sprint(items), "[]")
	hasRecovered := false

	passed := t.Run("burst", func(t *testing.T) {
		t.Log(line)

		began := time.Now()
		steady := g.listSteadyPods(t)
		stopJudges := g.startJudges(t)

		var running sync.WaitGroup

		for _, item := range items {
			running.Go(func() {
				time.Sleep(time.Duration(item.at) * time.Second)
				t.Run(item.String(), func(t *testing.T) { g.runItem(t, item) })
			})
		}

		running.Wait()
		stopJudges()

		healed := time.Now()
		g.waitForRecovery(t)
		hasRecovered = true

		g.checkHealed(t, began, steady)
		t.Logf(
			"healed after %.0f s, and checked %.0f s later",
			healed.Sub(began).Seconds(),
			time.Since(healed).Seconds(),
		)
	})

	// The cluster has recovered. Its last fault would count as a second one for a while, and so excuse the next burst.
	g.faults += g.timeline.reset()

	if !passed {
		t.Errorf("replay: make gameday BURSTS='%s'", line)
	}

	if !hasRecovered {
		t.FailNow()
	}
}

func (g *gameday) runItem(t *testing.T, item burstItem) {
	if item.target != "" {
		g.runFault(t, item)
		return
	}

	// The choices of an operation follow from its item, so that the line of a burst is enough to replay it.
	g.runOperation(t, item.name, rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE([]byte(item.String()))), 0)))
}

// listSteadyPods returns the pods of the app that only a power cut may restart, by UID.
func (g *gameday) listSteadyPods(t *testing.T) map[string]*api.Pod {
	pods := map[string]*api.Pod{}

	for _, p := range getIn(t, g.cluster, api.Pods, "data") {
		if p.Spec.App == "steady" && p.Status.Ready {
			pods[p.Meta.UID] = p
		}
	}

	return pods
}
