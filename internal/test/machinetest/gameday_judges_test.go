//go:build linux && long

package machinetest

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// disturbance is a fault, or an operation that makes others wait.
type disturbance struct {
	name          string
	machine       string // with the scope oneMachine
	scope         faultScope
	isMaintenance bool
	began, ended  time.Time // ended is zero while it lasts
}

// timeline has all disturbances of a burst.
type timeline struct {
	mu  sync.Mutex
	all []disturbance
}

func (l *timeline) begin(d disturbance) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()

	d.began = time.Now()
	l.all = append(l.all, d)
	i := len(l.all) - 1

	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()

		l.all[i].ended = time.Now()
	}
}

// recoveryTime is how long a machine counts as faulty after its fault: it boots, and its pods start.
const recoveryTime = 30 * time.Second

// since returns what has disturbed the cluster from a time until now.
func (l *timeline) since(from time.Time) disturbances {
	l.mu.Lock()
	defer l.mu.Unlock()

	return slices.DeleteFunc(slices.Clone(l.all), func(d disturbance) bool {
		return !d.ended.IsZero() && d.ended.Add(recoveryTime).Before(from)
	})
}

// reset forgets all disturbances, and returns how many were faults. They must have ended.
func (l *timeline) reset() (faults int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	faults = len(slices.DeleteFunc(l.all, func(d disturbance) bool { return d.isMaintenance }))
	l.all = nil

	return faults
}

type disturbances []disturbance

func (all disturbances) String() string {
	var names []string
	for _, d := range all {
		names = append(names, strings.TrimSuffix(d.name+":"+d.machine, ":"))
	}

	return cmp.Or(strings.Join(names, " "), "nothing")
}

func (all disturbances) without(name string) disturbances {
	return slices.DeleteFunc(slices.Clone(all), func(d disturbance) bool { return d.name == name })
}

func (all disturbances) has(name string) bool { return len(all.without(name)) < len(all) }

func (all disturbances) hasMaintenance() bool {
	return slices.ContainsFunc(all, func(d disturbance) bool { return d.isMaintenance })
}

// listFaulty returns the machines with a fault.
func (all disturbances) listFaulty() (machines []string) {
	for _, d := range all {
		switch {
		case d.scope == allMachines:
			machines = slices.Concat(machines, gameServers, gameNodes)
		case d.scope == allServers:
			machines = append(machines, gameServers...)
		case d.scope == oneMachine && !d.isMaintenance:
			machines = append(machines, d.machine)
		}

		if d.name == "cut-from-s1" && !isServer(d.machine) { // nobody can tell which end of a link is broken
			machines = append(machines, "s1")
		}
	}

	return slices.Compact(slices.Sorted(slices.Values(machines)))
}

// isOneMachine reports whether at most one machine is faulty.
func (all disturbances) isOneMachine() bool { return len(all.listFaulty()) <= 1 }

func (all disturbances) hasNodeFault() bool {
	return slices.ContainsFunc(all.listFaulty(), func(machine string) bool { return !isServer(machine) })
}

// startJudges watches the cluster during a burst.
func (g *gameday) startJudges(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())

	var judges sync.WaitGroup

	// A judge finishes its round, so that the end of the burst is no failure. Its first violation is enough.
	repeat := func(pause time.Duration, judge func(*testing.T) error) {
		judges.Go(func() {
			for wait.Sleep(ctx, pause) == nil {
				if err := judge(t); err != nil {
					t.Errorf("%s: %v", time.Now().Format(time.TimeOnly), err)
					return
				}
			}
		})
	}

	blamedSince := map[string]time.Time{}

	repeat(300*time.Millisecond, g.judgeVisit)
	repeat(3*time.Second, g.judgeChange)
	repeat(8*time.Second, g.judgeScheduling)
	repeat(5*time.Second, func(t *testing.T) error { return g.judgeBlame(t, blamedSince) })

	return func() {
		cancel()
		judges.Wait()
	}
}

// request asks the edge of a node for HOST/PATH, and returns the page, or where it redirects to.
func (g *gameday) request(ctx context.Context, node, target string, timeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	transport := &http.Transport{
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, g.addresses[node]+":443")
		},
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+target, nil)
	if err != nil {
		return "", err
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", fmt.Errorf("%s at %s: %w", target, node, err)
	}
	defer resp.Body.Close()

	page, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode >= http.StatusBadRequest {
		return "", fmt.Errorf("%s at %s: %s %.100q, %w", target, node, resp.Status, page, cmp.Or(err, io.EOF))
	}

	return cmp.Or(resp.Header.Get("Location"), string(page)), nil
}

// failoverTime is how long visitors of other nodes may notice that a node has failed.
const failoverTime = 30 * time.Second

// judgeVisit sends one request. No fault of servers may fail it, and that of one node only at first.
func (g *gameday) judgeVisit(t *testing.T) error {
	began := time.Now()
	node := gameNodes[rand.N(len(gameNodes))]

	before := g.timeline.since(began)
	if slices.Contains(before.listFaulty(), node) {
		return nil
	}

	// This path goes on to another app. A pod on a faulty node may have old endpoints of that.
	path := "/"
	if !before.hasNodeFault() && rand.N(2) == 0 {
		path = "/api"
	}

	_, err := g.request(t.Context(), node, "web.shop.test"+path, 10*time.Second)
	if err == nil {
		return nil
	}

	during := g.timeline.since(began)
	isFresh := func(d disturbance) bool {
		return !d.isMaintenance && (began.Sub(d.began) < failoverTime || !d.ended.IsZero() || d.name == "lossy")
	}

	// An edge without servers does not learn that a bad release was rolled back, or where pods have moved.
	if during.hasNodeFault() && (!during.isOneMachine() || slices.ContainsFunc(during, isFresh)) {
		return nil
	}

	return fmt.Errorf("a visitor is not served beside %s: %w", during, err)
}

// changeTime is how long a change may take to reach the healthy nodes. That is twice what users are promised, because
// all machines share the processors of one.
const changeTime = 20 * time.Second

// judgeChange changes a route, which needs no pod. With one faulty machine, the edges of all others must get it.
func (g *gameday) judgeChange(t *testing.T) error {
	began := time.Now()
	host := fmt.Sprint("n", g.next(), ".example.com")
	want := "https://" + host

	ctx, cancel := context.WithTimeout(t.Context(), changeTime)
	defer cancel()

	cl := g.newClient(t, rand.N(len(gameServers)))
	defer cl.Close()

	route := &api.Route{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "change"}}
	spec := fmt.Sprintf(`{"hosts":["change.test"],"paths":{"/":{"redirect":{"host":%q}}}}`, host)

	if err := json.Unmarshal([]byte(spec), &route.Spec); err != nil {
		return err
	}

	err := poll(ctx, func() error {
		_, err := client.Of(cl, api.Routes).Put(ctx, route)
		return err
	})

	for _, node := range gameNodes {
		err = cmp.Or(err, poll(ctx, func() error {
			if slices.Contains(g.timeline.since(began).listFaulty(), node) {
				return nil
			}

			got, err := g.request(ctx, node, "change.test/", 3*time.Second)
			if err == nil && !strings.HasPrefix(got, want) {
				return fmt.Errorf("%s redirects to %s, want %s", node, got, want)
			}

			return err
		}))
	}

	if during := g.timeline.since(began); err != nil && during.isOneMachine() && !during.has("lossy") {
		return fmt.Errorf("a change has not reached the nodes within %s beside %s: %w", changeTime, during, err)
	}

	return nil
}

// How long a new pod may take beside a faulty server, and beside a faulty node, which may get it first.
const (
	schedulingTime   = 45 * time.Second
	reschedulingTime = 2 * time.Minute
)

// judgeScheduling runs a command in a new pod, which must work with one faulty machine.
func (g *gameday) judgeScheduling(t *testing.T) error {
	began := time.Now()

	ctx, cancel := context.WithTimeout(t.Context(), reschedulingTime)
	defer cancel()

	err := poll(ctx, func() error { return g.cli(ctx, "job run app/worker -n data -- true") })
	during := g.timeline.since(began)

	if took := time.Since(began); err == nil && !during.hasNodeFault() && took > schedulingTime {
		err = fmt.Errorf("it took %.0f s", took.Seconds())
	}

	if err != nil && during.isOneMachine() && !during.has("lossy") {
		return fmt.Errorf("a new pod does not run in time beside %s: %w", during, err)
	}

	return nil
}

// listProblems returns the problems in the output of status.
func (g *gameday) listProblems(t *testing.T) ([]api.Finding, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()

	out, err := g.command(ctx, "status", "-o", "json").Output() // it exits with 1 if there are problems

	var status struct{ Problems []api.Finding }
	if json.Unmarshal(out, &status) != nil {
		return nil, fmt.Errorf("status has printed %q: %w", out, err)
	}

	return status.Problems, nil
}

// listBlamedMachines returns the machines that status calls unhealthy.
func (g *gameday) listBlamedMachines(t *testing.T) (machines []string) {
	reasons := []api.Reason{
		api.ReasonNodeDown,
		api.ReasonNodeNotReady,
		api.ReasonServerDown,
		api.ReasonServerPartitioned,
	}
	problems, _ := g.listProblems(t) // a cluster that does not answer blames nobody

	for _, p := range problems {
		if slices.Contains(reasons, p.Reason) {
			machines = append(machines, p.Object.Name)
		}
	}

	return machines
}

// blameTime is how long status may blame a healthy machine for the fault of another.
const blameTime = 30 * time.Second

// judgeBlame reads the status once. blamedSince has the machines that it has blamed without a pause.
func (g *gameday) judgeBlame(t *testing.T, blamedSince map[string]time.Time) error {
	blamed := g.listBlamedMachines(t)

	for _, machine := range slices.Concat(gameServers, gameNodes) {
		if !slices.Contains(blamed, machine) {
			delete(blamedSince, machine)
			continue
		}

		blamedSince[machine] = cmp.Or(blamedSince[machine], time.Now())
		during := g.timeline.since(time.Now().Add(-blameTime))

		isLong := time.Since(blamedSince[machine]) > blameTime
		if isLong && during.isOneMachine() && !slices.Contains(during.listFaulty(), machine) {
			return fmt.Errorf("status blames the healthy %s beside %s:\n%s", machine, during, g.try("status"))
		}
	}

	return nil
}

// poll calls check until it succeeds or ctx ends. It returns the last error that the end has not caused.
func poll(ctx context.Context, check func() error) (last error) {
	for {
		err := check()
		if err == nil {
			return nil
		}

		if last == nil || ctx.Err() == nil {
			last = err
		}

		if wait.Sleep(ctx, time.Second) != nil {
			return last
		}
	}
}

// convergenceTime is how long a cluster may take to recover without a person.
const convergenceTime = 4 * time.Minute

// retry ends the test unless check succeeds within convergenceTime.
func (g *gameday) retry(t *testing.T, what string, check func() error) {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), convergenceTime)
	defer cancel()

	if err := poll(ctx, check); err != nil {
		t.Fatalf("waited %s until %s: %v\n%s", convergenceTime, what, err, g.try("status"))
	}
}

// waitForRecovery waits until everything works for users, without asking for the cluster's opinion. It then does what
// a pipeline does anyway: it applies again after a failure.
func (g *gameday) waitForRecovery(t *testing.T) {
	healed := time.Now()

	g.retry(t, "users are served", func() (err error) {
		for _, node := range gameNodes {
			for _, target := range []string{
				"web.shop.test/", "web.shop.test/api", "ledger.data.test/cgi-bin/put?x", "notes.data.test/cgi-bin/put?x",
			} {
				if _, err := g.request(t.Context(), node, target, 3*time.Second); err != nil {
					return err
				}
			}
		}

		if commits := g.commits.list(); len(commits) == 0 || commits[len(commits)-1].at.Before(healed) {
			return errors.New("the database takes no commits")
		}

		return g.outside.check(healed)
	})
	t.Logf("users are served after %.0f s", time.Since(healed).Seconds())

	for _, state := range []*gameState{g.platform, g.shop, g.trial} {
		if state.isDirty {
			failOn(t, state.change(t.Context(), nil))
		}
	}

	for _, v := range getIn(t, g.cluster, api.Volumes, "data") {
		if v.Status.RestoreTest.Failed { // the operation was judged, but its problem stays until the next test
			failOn(t, g.cli(t.Context(), "volume test-restore %s -n data", v.Meta.Name))
		}
	}

	g.database.waitForMembers(t)
}

// checkHealed checks a cluster that has recovered from the burst that began at a time. steady is from before that.
func (g *gameday) checkHealed(t *testing.T, began time.Time, steady map[string]*api.Pod) {
	for _, m := range []*module{g.platform.module, g.shop.module, g.trial.module, g.databaseModule} {
		m.mustBeEmpty(t)
	}

	g.checkWrites(t)
	g.checkShop(t)

	if epoch := g.outside.doubledEpoch.Swap(0); epoch != 0 {
		t.Errorf("the pod of single with the epoch %d has run beside its successor", epoch)
	}

	during := g.timeline.since(began)
	now := g.listSteadyPods(t)

	for uid, was := range steady {
		isCut := func(d disturbance) bool { return d.name == "power" && d.machine == was.Spec.Node }
		mayRestart := slices.ContainsFunc(during, isCut) || during.has("blackout")
		mayLeave := during.hasMaintenance() || slices.Contains(during.listFaulty(), was.Spec.Node)
		pid := func(p *api.Pod) int { return p.Status.Containers[api.MainContainer].PID }

		if is := now[uid]; (is == nil && !mayLeave) || (is != nil && pid(is) != pid(was) && !mayRestart) {
			t.Errorf("%s on %s was restarted or replaced beside %s", was.Meta.Name, was.Spec.Node, during)
		}
	}

	g.retry(t, "nothing is wrong or left over", func() error {
		problems, err := g.listProblems(t)
		if err != nil || len(problems) > 0 {
			return fmt.Errorf("got the problems %+v: %w", problems, cmp.Or(err, io.EOF))
		}

		return g.findLeftovers(t)
	})
}

// checkWrites checks that all acknowledged rows and commits are there.
func (g *gameday) checkWrites(t *testing.T) {
	for app, writer := range g.writers {
		acknowledged := writer.list()

		var stored string

		g.retry(t, app+" returns its rows", func() (err error) {
			stored, err = g.request(t.Context(), "w1", app+".data.test/cgi-bin/all", 20*time.Second)
			if err == nil && !strings.HasSuffix(stored, "end\n") {
				return errors.New("they are cut short")
			}

			return err
		})

		isStored := map[string]bool{}
		for row := range strings.FieldsSeq(stored) {
			isStored[row] = true
		}

		if lost := slices.DeleteFunc(acknowledged, func(row string) bool { return isStored[row] }); len(lost) > 0 {
			t.Errorf("%s has lost %d acknowledged rows, from %s", app, len(lost), lost[0])
		}

		writer.setPaused(false)
	}

	if lost := g.database.findMissing(t, g.commits.list()); len(lost) > 0 {
		t.Errorf("the database has lost %d acknowledged commits, the first at %s", len(lost), lost[0].at)
	}
}

// checkShop checks that all nodes serve the declared release, and that access rules hold.
func (g *gameday) checkShop(t *testing.T) {
	want := fmt.Sprintf("release %d config %d", g.shop.variables["release"], g.shop.variables["config"])

	for _, node := range gameNodes {
		if got, err := g.request(t.Context(), node, "web.shop.test/", 10*time.Second); got != want {
			t.Errorf("%s serves %q and %v, want %q", node, got, err, want)
		}
	}

	connect := func(app string) error {
		return g.command(t.Context(), "exec", "app/"+app, "-n", "shop", "--",
			"timeout", "2", "bash", "-c", ": </dev/tcp/ledger.data.svc/80").Run()
	}

	g.retry(t, "api reaches ledger", func() error { return connect("api") })

	if connect("web") == nil {
		t.Error("web reaches ledger against its access rules")
	}
}

var uidRE = regexp.MustCompile(`\b[a-z2-7]{26}\b`)

// findLeftovers returns an error if the nodes have processes, mounts, control groups, loop devices, files or links of
// pods and volumes that the cluster does not know.
func (g *gameday) findLeftovers(t *testing.T) error {
	isKnown := map[string]bool{}
	podsOn := map[string]int{}

	for _, p := range getIn(t, g.cluster, api.Pods, "") {
		isKnown[p.Meta.UID] = true

		if !p.Status.Phase.HasEnded() {
			podsOn[p.Spec.Node]++
		}
	}

	for _, v := range getIn(t, g.cluster, api.Volumes, "") {
		isKnown[api.VolumeDataID(v)] = true
	}

	// A restore keeps the data that it has replaced, until a person deletes it.
	for _, n := range g.nodes(t) {
		for _, unknown := range n.Status.Volumes.Orphaned {
			if unknown.Name == "notes" {
				g.try("volume", "delete-orphan", n.Meta.Name, unknown.ID)
			}
		}
	}

	const script = `find /run/clusterd/dev/$0/w? /var/lib/clusterd/dev/$0/w?/ -xdev -maxdepth 3 ! -path '*/logs/*'
		find /sys/fs/cgroup/clusterd/$0 /sys/fs/cgroup/memory/clusterd/$0 -type d; losetup --list | grep /$0/`

	files, _ := exec.Command("sh", "-c", script, g.name).Output() // files come and go

	for _, line := range slices.Concat(listTraces(t, g.name), strings.Split(string(files), "\n")) {
		for _, uid := range uidRE.FindAllString(line, -1) {
			if !isKnown[uid] {
				return fmt.Errorf("left over: %s", line)
			}
		}
	}

	for _, node := range gameNodes {
		// One more link probes the pod network.
		if links := g.machine(t, node).Shell(t, "ip -brief link"); strings.Count(links, "\npod") > podsOn[node]+1 {
			return fmt.Errorf("%s has %d pods, and the links\n%s", node, podsOn[node], links)
		}
	}

	return nil
}

// rowWriter appends rows to an app of testdata/gameday/platform, and keeps those that it has acknowledged.
type rowWriter struct {
	mu       sync.Mutex // held during a write
	isPaused bool
	rows     []string
}

func (g *gameday) startWriter(t *testing.T, app string) *rowWriter {
	w := new(rowWriter)

	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)

	writing.Go(func() {
		for wait.Sleep(t.Context(), 700*time.Millisecond) == nil {
			w.mu.Lock()

			if row := fmt.Sprint("r", time.Now().UnixNano()); !w.isPaused {
				node := gameNodes[rand.N(len(gameNodes))]
				if page, _ := g.request(
					t.Context(),
					node,
					app+".data.test/cgi-bin/put?"+row,
					5*time.Second,
				); page == "ok" {
					w.rows = append(w.rows, row)
				}
			}

			w.mu.Unlock()
		}
	})

	return w
}

func (w *rowWriter) setPaused(isPaused bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.isPaused = isPaused
}

func (w *rowWriter) list() []string {
	w.mu.Lock()
	defer w.mu.Unlock()

	return slices.Clone(w.rows)
}

// outsideWorld is what pods call: the gauge of a queue, and a witness of the cron job and of the app single.
type outsideWorld struct {
	address      string // host:port
	gauge        atomic.Int64
	doubledEpoch atomic.Int64 // of a pod of single that has run after a later one

	mu             sync.Mutex
	tickAt, beatAt time.Time
	epoch          int64 // the highest one
	epochAt        time.Time
}

func startOutsideWorld(t *testing.T, ip string) *outsideWorld {
	listener, err := net.Listen("tcp", ip+":0")
	failOn(t, err)

	o := &outsideWorld{address: listener.Addr().String(), tickAt: time.Now()}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: o}}

	server.Start()
	t.Cleanup(server.Close)

	return o
}

func (o *outsideWorld) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o.mu.Lock()
	defer o.mu.Unlock()

	switch text, isBeat := strings.CutPrefix(r.URL.Path, "/beat/"); {
	case r.URL.Path == "/gauge":
		fmt.Fprintf(w, "# TYPE queue_length gauge\nqueue_length %d\n", o.gauge.Load())
	case r.URL.Path == "/tick":
		o.tickAt = time.Now()
	case isBeat:
		epoch, _ := strconv.ParseInt(text, 10, 64)
		o.beatAt = time.Now()

		if epoch > o.epoch {
			o.epoch = epoch
			o.epochAt = time.Now()
		}

		// A request may have been on its way.
		if epoch < o.epoch && time.Since(o.epochAt) > 3*time.Second {
			o.doubledEpoch.Store(epoch)
		}
	}
}

// check returns an error unless single has run since a time, and the cron job within two of its periods.
func (o *outsideWorld) check(since time.Time) error {
	o.mu.Lock()
	defer o.mu.Unlock()

	switch {
	case o.beatAt.Before(since):
		return errors.New("single does not run")
	case time.Since(o.tickAt) > 130*time.Second:
		return errors.New("the cron job does not run")
	}

	return nil
}
