//go:build linux

package dev

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// dirLinkName is a link in the run directory to the state of a running cluster. Because of
// it, only `dev up` needs --dir.
const dirLinkName = "dir"

// Cluster is a local cluster. It may be stopped or not exist yet.
type Cluster struct {
	layout

	cfg Config
	// previousBoot has the boot ID that the control plane last knew of each node that was
	// started. Until the node reports another one, its health is that of the previous boot.
	previousBoot map[string]string
}

// Open returns the cluster with the name cfg.Name. It does not start or create anything.
func Open(cfg Config) (*Cluster, error) {
	if !nameRE.MatchString(cfg.Name) {
		return nil, Plan{Name: cfg.Name}.Check() // returns the error for an invalid name
	}

	// dev down --purge would delete the providers of all local clusters.
	if filepath.Join(Root, cfg.Name) == getTerraformDir("") {
		return nil, fmt.Errorf("the name %s is reserved for the providers of local clusters: choose another", cfg.Name)
	}

	run := filepath.Join(runRoot, cfg.Name)
	if cfg.Dir == "" {
		cfg.Dir = filepath.Join(Root, cfg.Name)
		if dir, err := os.Readlink(filepath.Join(run, dirLinkName)); err == nil {
			cfg.Dir = dir
		}
	}

	var err error
	if cfg.Dir, err = filepath.Abs(cfg.Dir); err != nil {
		return nil, err
	}

	if cfg.Printf == nil {
		cfg.Printf = func(string, ...any) {}
	}

	return &Cluster{
		layout:       layout{name: cfg.Name, dir: cfg.Dir, run: run},
		cfg:          cfg,
		previousBoot: map[string]string{},
	}, nil
}

// Plan returns the stored description of the cluster's networks and members (servers and nodes), or ErrNotFound.
func (c *Cluster) Plan() (Plan, error) {
	p, err := readJSON[Plan](c.planFile())
	if errors.Is(err, os.ErrNotExist) {
		return p, fmt.Errorf("cluster %[1]s: %[2]w; to create it: clusterd dev up --name %[1]s", c.name, ErrNotFound)
	}

	if err != nil {
		return p, err
	}

	return p, p.Check()
}

// computePlan returns the plan of a new cluster, or that of an existing one with more members.
// It never reduces the number of members.
func (c *Cluster) computePlan(size Size) (Plan, error) {
	if size.Networks < 0 || size.Networks > MaxNetworks { // 0 keeps the existing networks, or creates one
		return Plan{}, fmt.Errorf("--networks must be between 1 and %d, got %d", MaxNetworks, size.Networks)
	}

	p, err := c.Plan()
	switch {
	case errors.Is(err, ErrNotFound):
		if p, err = c.newPlan(size.Networks); err != nil {
			return p, err
		}
	case err != nil:
		return p, err
	case size.Networks != 0 && size.Networks != len(p.networks()):
		return p, fmt.Errorf(
			"cluster %[1]s was created with --networks %[2]d, which cannot change: "+
				"remove it first with clusterd dev down --name %[1]s",
			p.Name,
			len(p.networks()),
		)
	}

	if p.Nodes > size.Nodes {
		c.cfg.Printf("cluster %s keeps its %d nodes: up does not remove nodes", p.Name, p.Nodes)
	}

	if p.Runtimes, err = p.listRuntimes(size); err != nil {
		return p, err
	}

	if err := checkPrograms(p.Runtimes...); err != nil {
		return p, err
	}

	p.Nodes = max(p.Nodes, size.Nodes)
	p.Servers = max(p.Servers, size.Servers)
	p.GPUs = max(p.GPUs, size.GPUs)

	return p, p.Check()
}

// newPlan returns the plan of a new cluster: free networks, and no members yet.
func (c *Cluster) newPlan(networks int) (Plan, error) {
	if err := c.checkDirEmpty(); err != nil {
		return Plan{}, err
	}

	taken, err := c.listUsedNetworks()
	if err != nil {
		return Plan{}, err
	}

	var subnets []netip.Prefix
	for range max(1, networks) {
		subnet, err := findFreeSubnet(slices.Concat(subnets, taken))
		if err != nil {
			return Plan{}, err
		}

		subnets = append(subnets, subnet)
	}

	return Plan{Name: c.name, Subnet: subnets[0], Routed: subnets[1:]}, nil
}

// savePlan creates the directories of the cluster, and writes its plan.
func (c *Cluster) savePlan(p Plan) error {
	for _, dir := range []string{c.dir, c.run} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}

	if err := ensureSymlink(c.dir, filepath.Join(c.run, dirLinkName)); err != nil {
		return err
	}

	data, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return err
	}

	return os.WriteFile(c.planFile(), append(data, '\n'), 0o644)
}

// checkDirEmpty returns an error if the directory of a new cluster contains other files,
// because Down removes everything in it.
func (c *Cluster) checkDirEmpty() error {
	if filepath.Dir(c.dir) == Root {
		return nil // may contain the rest of a cluster that was not removed completely
	}

	files, err := os.ReadDir(c.dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	for _, f := range files {
		if f.Name() != "lost+found" { // exists in an empty ext4 file system
			return fmt.Errorf(
				"--dir must be a new or empty directory, because dev down removes its contents: %s contains %s",
				c.dir, f.Name(),
			)
		}
	}

	return nil
}

// listUsedNetworks returns the networks that a new cluster must not use: those that this
// machine has routes to, and those of stopped clusters.
func (c *Cluster) listUsedNetworks() ([]netip.Prefix, error) {
	used, err := listRoutedNetworks()
	if err != nil {
		return nil, err
	}

	others, _ := filepath.Glob(filepath.Join(Root, "*", "cluster.json"))
	for _, path := range others {
		other, err := readJSON[Plan](path) // fails if the cluster was removed meanwhile
		if err == nil && other.Subnet.IsValid() {
			used = append(used, other.networks()...)
		}
	}

	return used, nil
}

// lock prevents concurrent changes of the local clusters. It waits for other commands.
func lock() (unlock func(), err error) {
	if err := os.MkdirAll(runRoot, 0o755); err != nil {
		return nil, err
	}

	dir, err := os.Open(runRoot)
	if err != nil {
		return nil, err
	}

	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		dir.Close()
		return nil, fmt.Errorf("lock %s: %w", runRoot, err)
	}

	return func() { dir.Close() }, nil
}

// getAccess returns the access to the cluster, with the credentials that its first server has created.
func (c *Cluster) getAccess(p Plan) access {
	return access{name: p.Name, addresses: p.addresses(), dataDir: c.dataDir(p.servers()[0])}
}

// newClient returns a client with the admin token.
func (c *Cluster) newClient(p Plan) (*client.Client, error) { return c.getAccess(p).newClient() }
