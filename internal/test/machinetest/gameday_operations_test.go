//go:build linux && long

package machinetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// gameOperation is something that a user does.
type gameOperation struct {
	run    func(g *gameday, t *testing.T, random *rand.Rand) error
	weight int // how often random bursts have it
	kind   operationKind
}

// operationKind says beside what an operation must succeed.
type operationKind int

const (
	stateless  operationKind = iota // any one faulty machine, and all other operations
	needsNodes                      // one faulty server
	disruptive                      // like needsNodes; it is itself a reason for such operations to fail
)

var gameOperations = map[string]gameOperation{
	"release":       {run: changeShop("release"), weight: 3},
	"config":        {run: changeShop("config"), weight: 1},
	"secret":        {run: changeShop("secret"), weight: 1},
	"release-crash": {run: releaseDefect("crash"), weight: 1},
	"release-500":   {run: releaseDefect("500"), weight: 1},
	"ctrl-c":        {run: interruptRelease(syscall.SIGINT), weight: 1},
	"killed-apply":  {run: interruptRelease(syscall.SIGKILL), weight: 1},
	"scale":         {run: (*gameday).scale, weight: 1},
	"gauge":         {run: (*gameday).setGauge, weight: 2},
	"rotate":        {run: (*gameday).rotateKeys, weight: 2},
	"reissue":       {run: runCommand("route reissue --all"), weight: 1, kind: needsNodes},
	"restart":       {run: runCommand("restart app/api -n shop"), weight: 1},

	"wake":         {run: (*gameday).wake, weight: 2, kind: needsNodes},
	"trial":        {run: (*gameday).toggleTrial, weight: 3, kind: needsNodes},
	"grow":         {run: (*gameday).growVolume, weight: 1, kind: needsNodes},
	"backup":       {run: runCommand("volume backup ledger-0 -n data"), weight: 2, kind: needsNodes},
	"test-restore": {run: runCommand("volume test-restore ledger-0 -n data"), weight: 1, kind: needsNodes},
	"one-off":      {run: runCommand("job run app/notes -n data -- sleep 5"), weight: 2, kind: needsNodes},
	"rebalance":    {run: runCommand("rebalance"), weight: 1, kind: needsNodes},

	"release-stateful": {run: (*gameday).releaseStateful, weight: 2, kind: disruptive},
	"move":             {run: (*gameday).moveVolume, weight: 2, kind: disruptive},
	"killed-move":      {run: (*gameday).moveVolumeUnderKill, weight: 2, kind: disruptive},
	"drain":            {run: (*gameday).drain, weight: 2, kind: disruptive},
	"replace-node":     {run: (*gameday).replaceNode, weight: 1, kind: disruptive},
	"restore":          {run: (*gameday).restore, weight: 2, kind: disruptive},
	"upgrade":          {run: (*gameday).upgrade, weight: 1, kind: disruptive},
}

// operationTimeout is longer than any burst and the recovery from it. An operation that takes longer hangs.
const operationTimeout = 6 * time.Minute

var errHangs = fmt.Errorf("it has not ended within %s", operationTimeout)

// runOperation runs an operation. It may fail only beside faults that it cannot tolerate.
func (g *gameday) runOperation(t *testing.T, name string, random *rand.Rand) {
	operation := gameOperations[name]
	began := time.Now()

	if operation.kind == disruptive {
		defer g.timeline.begin(disturbance{name: name, isMaintenance: true})()
	}

	err := operation.run(g, t, random)
	if err == nil {
		return
	}

	during := g.timeline.since(began).without(name)

	mustSucceed := during.isOneMachine()
	if operation.kind != stateless {
		mustSucceed = mustSucceed && !during.hasNodeFault() && !during.hasMaintenance() && !during.has("s3-outage")
	}

	if mustSucceed || errors.Is(err, errHangs) {
		t.Errorf("it has failed beside %s: %v", during, err)
	} else {
		t.Logf("it has failed, and may beside %s: %.500s", during, err)
	}
}

// runToEnd runs a command. The error has the end of its output.
func runToEnd(ctx context.Context, command func(context.Context) *exec.Cmd) error {
	ctx, cancel := context.WithTimeoutCause(ctx, operationTimeout, errHangs)
	defer cancel()

	cmd := command(ctx)
	cmd.WaitDelay = time.Minute // for an interrupted Terraform

	out, err := cmd.CombinedOutput()
	if err == nil {
		return nil
	}

	text := string(out)
	if i := strings.Index(text, "Error"); i >= 0 {
		text = text[i:]
	}

	return fmt.Errorf("%w: %s", errors.Join(context.Cause(ctx), err), text[max(0, len(text)-3000):])
}

// cli runs clusterd with the words of a line.
func (g *gameday) cli(ctx context.Context, format string, args ...any) error {
	words := strings.Fields(fmt.Sprintf(format, args...))
	return runToEnd(ctx, func(ctx context.Context) *exec.Cmd { return g.command(ctx, words...) })
}

func runCommand(line string) func(*gameday, *testing.T, *rand.Rand) error {
	return func(g *gameday, t *testing.T, _ *rand.Rand) error { return g.cli(t.Context(), "%s", line) }
}

// gameState is the Terraform state of a directory in testdata/gameday.
type gameState struct {
	*module

	mu        sync.Mutex // held during an apply
	variables map[string]any
	isDirty   bool // the last apply has failed, or has released a defect
}

func (g *gameday) newState(t *testing.T, name string, variables map[string]any) *gameState {
	s := &gameState{module: &module{c: g.cluster, dir: t.TempDir()}, variables: variables}

	failOn(t, os.CopyFS(s.dir, os.DirFS(testkit.Path("internal/test/machinetest/testdata/gameday/"+name))))
	s.must(t, "init", "-input=false", "-no-color")
	failOn(t, s.change(t.Context(), nil))

	return s
}

// change applies the state with some other variables.
func (s *gameState) change(ctx context.Context, variables map[string]any) error {
	return s.changeUntil(ctx, variables, operationTimeout, syscall.SIGKILL)
}

// changeUntil is change, but sends a signal to Terraform after a time.
func (s *gameState) changeUntil(
	ctx context.Context, variables map[string]any, limit time.Duration, signal syscall.Signal,
) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.variables, "defect")
	maps.Copy(s.variables, variables)

	encoded, _ := json.Marshal(s.variables) // they are strings and numbers
	if err := os.WriteFile(filepath.Join(s.dir, "terraform.tfvars.json"), encoded, 0o600); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeoutCause(ctx, limit, errHangs)
	defer cancel()

	err := runToEnd(ctx, func(ctx context.Context) *exec.Cmd {
		cmd := s.command(ctx, "apply", "-auto-approve", "-input=false", "-no-color")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, signal) } // as a terminal does

		return cmd
	})
	s.isDirty = err != nil || s.variables["defect"] != nil

	return err
}

func (s *gameState) get(variable string, otherwise any) any {
	s.mu.Lock()
	defer s.mu.Unlock()

	if value, isSet := s.variables[variable]; isSet {
		return value
	}

	return otherwise
}

// next returns a number that no variable has had.
func (g *gameday) next() int { return int(g.serial.Add(1)) + 1 }

func changeShop(variable string) func(*gameday, *testing.T, *rand.Rand) error {
	return func(g *gameday, t *testing.T, _ *rand.Rand) error {
		return g.shop.change(t.Context(), map[string]any{variable: g.next()})
	}
}

func releaseDefect(defect string) func(*gameday, *testing.T, *rand.Rand) error {
	return func(g *gameday, t *testing.T, _ *rand.Rand) error {
		err := g.shop.change(t.Context(), map[string]any{"release": g.next(), "defect": defect})

		switch {
		case err == nil:
			return errors.New("a bad release has ended without an error")
		case errors.Is(err, errHangs):
			return err
		}

		return nil
	}
}

func interruptRelease(signal syscall.Signal) func(*gameday, *testing.T, *rand.Rand) error {
	return func(g *gameday, t *testing.T, random *rand.Rand) error {
		after := time.Duration(4+random.IntN(9)) * time.Second

		// Only the next apply must succeed.
		_ = g.shop.changeUntil(t.Context(), map[string]any{"release": g.next()}, after, signal)

		return nil
	}
}

func (g *gameday) scale(t *testing.T, random *rand.Rand) error {
	return g.shop.change(t.Context(), map[string]any{"replicas": 2 + random.IntN(4)})
}

func (g *gameday) setGauge(_ *testing.T, random *rand.Rand) error {
	g.outside.gauge.Store(pickOne[int64](random, 0, 50, 250))
	return nil
}

func (g *gameday) wake(t *testing.T, random *rand.Rand) error {
	_, err := g.request(t.Context(), pickOne(random, gameNodes...), "sleepy.shop.test/healthz", time.Minute)
	return err
}

// rotateKeys rotates a kind of keys. A second rotation is refused while the first one lasts.
func (g *gameday) rotateKeys(t *testing.T, random *rand.Rand) error {
	kind := pickOne(random, "gossip", "secrets", "secrets --forget", "identity", "authorities", "authorities")

	err := g.cli(t.Context(), "keys rotate %s", kind)
	if err != nil && strings.Contains(err.Error(), "already in progress") {
		return nil
	}

	return err
}

func (g *gameday) toggleTrial(t *testing.T, _ *rand.Rand) error {
	trial := 0
	if g.trial.get("trial", 0) == 0 {
		trial = g.next()
	}

	return g.trial.change(t.Context(), map[string]any{"trial": trial})
}

func (g *gameday) growVolume(t *testing.T, _ *rand.Rand) error {
	return g.platform.change(
		t.Context(),
		map[string]any{"notes_size": min(g.platform.get("notes_size", 32).(int)+8, 512)},
	)
}

func (g *gameday) releaseStateful(t *testing.T, _ *rand.Rand) error {
	return g.platform.change(t.Context(), map[string]any{"ledger_release": g.next(), "single_release": g.next()})
}

// pickNodeWithoutNotes returns a node to which Terraform has not pinned the volume notes.
func (g *gameday) pickNodeWithoutNotes(random *rand.Rand) string {
	isPinned := func(node string) bool { return node == g.platform.get("notes_node", "w1") }
	return pickOne(random, slices.DeleteFunc(slices.Clone(gameNodes), isPinned)...)
}

func (g *gameday) moveVolume(t *testing.T, random *rand.Rand) error {
	return g.platform.change(t.Context(), map[string]any{"notes_node": g.pickNodeWithoutNotes(random)})
}

// moveVolumeUnderKill kills a daemon in one step of a move. Steps are too short for faults at random times to hit each.
func (g *gameday) moveVolumeUnderKill(t *testing.T, random *rand.Rand) error {
	step := pickOne(random, api.MoveCopying, api.MoveStopping, api.MoveSwitching, api.MoveVerifying)
	victim := random.IntN(3)
	leader := g.resolveTarget(t, "leader")

	cl := g.newClient(t, 0)
	defer cl.Close()

	ctx, cancel := context.WithCancel(t.Context())
	moved := make(chan error, 1)

	go func() {
		defer cancel()

		moved <- g.moveVolume(t, random)
	}()

	for event, err := range client.Watch(ctx, client.Of(cl, api.Volumes), "data", nil, 0) {
		if err != nil || event.Type != api.EventPut || event.Object.Status.Move.Step != step {
			continue
		}

		move := event.Object.Status.Move
		fault := []burstItem{{"kill-agent", move.From, 0, 0}, {"kill-agent", move.To, 0, 0}, {"kill", leader, 0, 0}}[victim]

		t.Logf("%s in the step %s", fault, step)
		g.runFault(t, fault)

		break
	}

	return <-moved
}

func (g *gameday) drain(t *testing.T, random *rand.Rand) error {
	node := g.pickNodeWithoutNotes(random)
	defer g.undrain(t, node)

	return g.cli(t.Context(), "node drain %s --deadline 30s", node)
}

func (g *gameday) undrain(t *testing.T, node string) {
	g.retry(t, node+" is not drained", func() error { return g.cli(t.Context(), "node undrain %s", node) })
}

// replaceNode drains a node, deletes it, and lets a machine with an empty disk join under its name.
func (g *gameday) replaceNode(t *testing.T, random *rand.Rand) error {
	node := g.pickNodeWithoutNotes(random)
	defer g.undrain(t, node)

	if err := g.cli(t.Context(), "node drain %s --deadline 30s", node); err != nil {
		return err
	}

	volumes := tryList(t, g.cluster, api.Volumes)
	if volumes == nil || slices.ContainsFunc(volumes, func(v *api.Volume) bool { return v.Status.Node == node }) {
		return fmt.Errorf("%s is drained, and may still have volumes", node)
	}

	defer g.timeline.begin(disturbance{name: "replace-node", machine: node})()
	defer g.lock(node)()

	g.turnOff(t, node)
	g.retry(t, node+" is deleted", func() error {
		if err := g.cli(
			t.Context(),
			"delete node %s",
			node,
		); err != nil &&
			!strings.Contains(err.Error(), "not found") {
			return err
		}

		return nil
	})

	runProgram(t, "find", g.mountPoint(node), "-mindepth", "1", "-delete")
	g.turnOn(t, node)

	return nil
}

// restore stops the writer until the burst has ended, makes a backup and restores it. So no row may be missing.
func (g *gameday) restore(t *testing.T, _ *rand.Rand) error {
	g.writers["notes"].setPaused(true)

	// Terraform would move or grow the volume meanwhile.
	g.platform.mu.Lock()
	defer g.platform.mu.Unlock()

	if err := g.cli(t.Context(), "volume backup notes -n data"); err != nil {
		return err
	}

	return g.cli(t.Context(), "volume restore notes -n data")
}

// upgrade upgrades the machines that do not have the next version yet. Only faults of the network overlap with it.
func (g *gameday) upgrade(t *testing.T, _ *rand.Rand) error {
	defer g.lock(slices.Concat(gameServers, gameNodes)...)()

	began := time.Now()
	defer g.timeline.begin(disturbance{name: "upgrade", scope: allMachines})()

	// Beside another faulty machine it must refuse to go on.
	err := g.cli(t.Context(), "upgrade %s --yes --timeout 3m", nextVersion)
	if err != nil && !errors.Is(err, errHangs) && len(g.timeline.since(began).without("upgrade")) > 0 {
		t.Logf("it has stopped: %.500s", err)
		return nil
	}

	return err
}
