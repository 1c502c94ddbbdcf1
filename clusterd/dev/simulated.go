package dev

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
)

// Simulated is a local cluster with a real server and simulated nodes. It may be stopped or not exist yet.
//
// All of it is one process of the user, which keeps the objects in memory. The process holds a lock while it runs,
// and ends when its plan is removed. So no command needs signals, and none can hit another process.
type Simulated struct {
	cfg          Config
	dir          string
	terraformDir string // like that of layout
}

// Names of the members of a simulated cluster. Nodes are called simulated-1, simulated-2, …
const (
	simulatedServer = "s1"
	simulatedGroup  = "simulated"
)

// simulatedPlan is what Up asks the process to run.
type simulatedPlan struct {
	Nodes int `json:"nodes"`
	GPUs  int `json:"gpus,omitempty"`
}

// simulatedProcess is what the process writes once its server is ready.
type simulatedProcess struct {
	PID     int            `json:"pid"`
	Address netip.AddrPort `json:"address"` // of the API
}

func (s *Simulated) planFile() string    { return filepath.Join(s.dir, "cluster.json") }
func (s *Simulated) processFile() string { return filepath.Join(s.dir, "process.json") }
func (s *Simulated) lockFile() string    { return filepath.Join(s.dir, "lock") }
func (s *Simulated) logFile() string     { return filepath.Join(s.dir, "cluster.log") }
func (s *Simulated) dataDir() string     { return filepath.Join(s.dir, "data") }

// OpenSimulated returns this user's simulated cluster with the name cfg.Name. It does not start or create anything.
func OpenSimulated(cfg Config) (*Simulated, error) {
	if !nameRE.MatchString(cfg.Name) {
		return nil, Plan{Name: cfg.Name}.Check()
	}

	if cfg.Dir != "" {
		return nil, errors.New("--dir does not work with --simulated: the files are in the user's cache directory")
	}

	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, fmt.Errorf("find the user's cache directory, for the files of the cluster: %w", err)
	}

	return &Simulated{
		cfg:          cfg,
		dir:          filepath.Join(cache, "clusterd", "simulated", cfg.Name),
		terraformDir: filepath.Join(cache, "clusterd", "terraform", cfg.Name),
	}, nil
}

// Exists reports whether the cluster was created, and not removed.
func (s *Simulated) Exists() bool { return hasFile(s.dir) }

// HasProvider reports whether the provider for the cluster is installed. Down keeps it, except with purge.
func (s *Simulated) HasProvider() bool { return hasFile(s.terraformDir) }

// Up starts the cluster unless it is running, and waits until all nodes are ready. A cluster that has stopped
// starts empty. If a new cluster fails to start, Up removes it.
func (s *Simulated) Up(ctx context.Context, size Size) error {
	switch {
	case size.Nodes < 1 || size.Nodes > MaxNodes:
		return fmt.Errorf("--nodes must be between 1 and %d, got %d", MaxNodes, size.Nodes)
	case size.Servers != 1 || size.Networks != 0:
		return errors.New("--servers and --networks do not work with --simulated: it has one server and no network")
	case len(size.Runtimes) > 0:
		return errors.New("--runtime does not work with --simulated, because no container runs")
	}

	isNew := !s.Exists()

	err := s.up(ctx, size)
	if err != nil && isNew && s.Exists() {
		return errors.Join(err, s.Down(context.WithoutCancel(ctx), false))
	}

	return err
}

func (s *Simulated) up(ctx context.Context, size Size) error {
	isRunning, err := isLocked(s.lockFile())
	if err != nil {
		return err
	}

	var ended <-chan struct{}

	if !isRunning {
		if ended, err = s.start(simulatedPlan{Nodes: size.Nodes, GPUs: size.GPUs}); err != nil {
			return err
		}
	}

	plan, err := readJSON[simulatedPlan](s.planFile())
	if err != nil {
		return err
	}

	if plan.GPUs < size.GPUs {
		s.cfg.Printf("cluster %s keeps its %d GPUs per node: to change that, remove it first", s.cfg.Name, plan.GPUs)
	}

	if plan.Nodes != size.Nodes {
		s.cfg.Printf("cluster %s keeps its %d nodes: to change that, remove it first", s.cfg.Name, plan.Nodes)
	}

	if err := s.awaitNodes(ctx, plan, ended); err != nil {
		return err
	}

	s.cfg.Printf("cluster %s: the server and %d nodes are ready", s.cfg.Name, plan.Nodes)
	s.printNotice()

	return nil
}

func (s *Simulated) printNotice() {
	s.cfg.Printf(
		"The nodes of cluster %s are simulated: no container runs, and no service or route answers.",
		s.cfg.Name,
	)
}

// start starts the process of the cluster in the background. The channel is closed when it has ended.
func (s *Simulated) start(plan simulatedPlan) (<-chan struct{}, error) {
	if s.Exists() {
		s.cfg.Printf("cluster %s has stopped, and starts empty: it kept its objects in memory", s.cfg.Name)
	}

	if err := errors.Join(removeFile(s.processFile()), os.RemoveAll(s.dataDir())); err != nil {
		return nil, err
	}

	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return nil, fmt.Errorf("%w; set HOME to a directory that this user can write to", err)
	}

	if err := writeJSON(s.planFile(), plan); err != nil {
		return nil, err
	}

	log, err := os.Create(s.logFile())
	if err != nil {
		return nil, err
	}
	defer log.Close()

	s.cfg.Printf("cluster %s: starting a server and %d simulated nodes in %s", s.cfg.Name, plan.Nodes, s.dir)

	cmd := exec.Command(s.cfg.Exe, "dev", "simulate", "--name", s.cfg.Name)
	cmd.Dir = filepath.Dir(s.dir)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = newDetachedAttributes()

	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start cluster %s: %w", s.cfg.Name, err)
	}

	ended := make(chan struct{})

	go func() {
		defer close(ended)

		_ = cmd.Wait() // its log has the cause
	}()

	return ended, nil
}

// awaitNodes waits until all nodes are ready. ended is nil if another command has started the process.
func (s *Simulated) awaitNodes(ctx context.Context, plan simulatedPlan, ended <-chan struct{}) error {
	limited, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()

	for {
		ready := s.countReadyNodes(limited)
		if ready >= plan.Nodes {
			return nil
		}

		select {
		case <-ended:
			return newExitError("cluster "+s.cfg.Name, s.logFile())
		case <-ctx.Done():
			return ctx.Err()
		case <-limited.Done():
			return fmt.Errorf("only %d of %d nodes are ready; %s", ready, plan.Nodes, quoteLog(s.logFile()))
		case <-time.After(pollInterval):
		}
	}
}

// countReadyNodes returns 0 while the server does not answer.
func (s *Simulated) countReadyNodes(ctx context.Context) (ready int) {
	process, err := readJSON[simulatedProcess](s.processFile())
	if err != nil {
		return 0
	}

	nodes, _ := s.getAccess(process).listNodes(ctx)
	for _, node := range nodes {
		if node.Status.Health.Verdict == api.VerdictReady && node.Status.Address != "" {
			ready++
		}
	}

	return ready
}

func (s *Simulated) getAccess(process simulatedProcess) access {
	return access{
		name:      s.cfg.Name,
		addresses: []string{"https://" + process.Address.String()},
		dataDir:   filepath.Join(s.dataDir(), simulatedServer),
	}
}

// findProcess returns the process of the cluster, or an error if it does not run.
func (s *Simulated) findProcess() (process simulatedProcess, err error) {
	up := "clusterd dev up --simulated --name " + s.cfg.Name
	if !s.Exists() {
		return process, fmt.Errorf("cluster %s: %w; to create it: %s", s.cfg.Name, ErrNotFound, up)
	}

	isRunning, err := isLocked(s.lockFile())
	if err != nil {
		return process, err
	}

	if !isRunning || !hasFile(s.processFile()) {
		return process, fmt.Errorf("cluster %s is not running; see its log %s, or start it: %s",
			s.cfg.Name, s.logFile(), up)
	}

	return readJSON[simulatedProcess](s.processFile())
}

// Status returns the state of each member.
func (s *Simulated) Status(ctx context.Context) ([]State, error) {
	process, err := s.findProcess()
	if err != nil {
		return nil, err
	}

	plan, err := readJSON[simulatedPlan](s.planFile())
	if err != nil {
		return nil, err
	}

	nodes, err := s.getAccess(process).listNodes(ctx)
	if err != nil {
		return nil, fmt.Errorf("the server does not answer: %w; see its log %s", err, s.logFile())
	}

	states := []State{{
		Member:  Member{Name: simulatedServer, Addr: process.Address.Addr(), Server: true},
		Process: fmt.Sprintf("running (pid %d)", process.PID),
		Link:    "none",
		Health:  "answers",
		Log:     s.logFile(),
	}}

	for i := range plan.Nodes {
		state := states[0]
		state.Name = gossip.GroupNodeName(simulatedGroup, i+1)
		state.Server = false
		state.Process = "simulated"
		state.Health = "not joined yet"

		if n := slices.IndexFunc(nodes, func(n *api.Node) bool { return n.Meta.Name == state.Name }); n >= 0 {
			state.Health = formatHealth(nodes[n], nil)
		}

		states = append(states, state)
	}

	s.printNotice()

	return states, nil
}

// Env returns shell commands that select the cluster for clusterd and Terraform. They select the provider in the
// directory of clusterd, if there is one.
func (s *Simulated) Env() (string, error) {
	process, err := s.findProcess()
	if err != nil {
		return "", err
	}

	env, err := s.getAccess(process).formatEnv()
	if err != nil {
		return "", err
	}

	s.printNotice()

	if !hasFile(getProviderPath(s.cfg.Bin)) {
		s.cfg.Printf("The provider is not in %s, so Terraform uses the one that it finds itself.", s.cfg.Bin)
		return env, nil
	}

	if err := configureTerraform(s.terraformDir, s.cfg.Bin); err != nil {
		return "", err
	}

	return env + formatTerraformEnv(s.terraformDir), nil
}

// Down ends the process of the cluster and removes its files. With purge, it also removes the Terraform provider that
// was installed for the cluster.
func (s *Simulated) Down(ctx context.Context, purge bool) error {
	if purge {
		if err := os.RemoveAll(s.terraformDir); err != nil {
			return err
		}
	}

	if !s.Exists() {
		s.cfg.Printf("cluster %s does not exist, nothing to remove", s.cfg.Name)
		return nil
	}

	if err := s.stop(ctx); err != nil {
		return err
	}

	if err := os.RemoveAll(s.dir); err != nil {
		return err
	}

	s.cfg.Printf("cluster %s: removed its process and its files", s.cfg.Name)

	return nil
}

// stop removes the plan, and waits until the process has ended.
func (s *Simulated) stop(ctx context.Context) error {
	if err := removeFile(s.planFile()); err != nil {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	for {
		isRunning, err := isLocked(s.lockFile())
		if err != nil || !isRunning {
			return err
		}

		if err := wait.Sleep(limited, pollInterval); err != nil {
			return fmt.Errorf(
				"cluster %s has not ended: %w; kill the process in %s, and run this command again",
				s.cfg.Name, err, s.processFile(),
			)
		}
	}
}

// errLocked reports that another process has locked a file.
var errLocked = errors.New("another process has locked the file")

// isLocked reports whether another process has locked a file.
func isLocked(path string) (bool, error) {
	// The lock is shared (false), so that two commands that check at once do not take each other for the cluster.
	file, err := tryLock(path, false)

	switch {
	case errors.Is(err, errLocked):
		return true, nil
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	}

	return false, file.Close()
}

func writeJSON(path string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}

	return atomicfile.Write(path, append(data, '\n'))
}
