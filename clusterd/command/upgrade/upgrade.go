package upgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// upgrade is one run of clusterd upgrade.
type upgrade struct {
	operator

	version     string
	skip        []string
	timeout     time.Duration // for each machine
	isConfirmed bool
	isDryRun    bool
	noRollback  bool
	force       bool
}

// NewUpgradeCommand returns clusterd upgrade.
func NewUpgradeCommand(env *cli.Env) *cobra.Command {
	var u upgrade

	cmd := &cobra.Command{
		Use:   "upgrade <version>",
		Short: "Install a version on all servers and nodes, one at a time",
		Long: `Install a version on all servers and nodes, one at a time: first the servers, with the
leader last, and then the nodes. Containers keep running.

Each machine installs the package from its repository, and goes back to its
previous version if the new one does not keep running. The command checks each
machine, and stops at the first problem. Run it again to resume. A failed upgrade can take
its node down, so it also stops at a node whose member a stateful app cannot spare.

An older version works too, as long as it supports the level of the cluster.`,
		Example: `  clusterd upgrade 0.2.0 --dry-run
  clusterd upgrade 0.2.0
  clusterd upgrade 0.2.0 --yes --skip w7`,
		Args: cobra.ExactArgs(1),
		RunE: env.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			u.operator = operator{Env: env, client: cl}
			u.version = strings.TrimPrefix(args[0], "v")

			return u.run(ctx)
		}),
	}

	flags := cmd.Flags()
	flags.BoolVar(&u.isConfirmed, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&u.isDryRun, "dry-run", false, "only show the plan")
	flags.BoolVar(&u.force, "force", false, "also upgrade nodes whose members a stateful app cannot spare")
	flags.StringSliceVar(&u.skip, "skip", nil, "nodes to leave out, separated by commas")
	flags.DurationVar(&u.timeout, "timeout", 20*time.Minute, "how long each machine may take")
	flags.BoolVar(&u.noRollback, "no-rollback", false,
		"do not go back after a failure; for machines whose version is not in the repository")

	return cmd
}

func (u *upgrade) run(ctx context.Context) error {
	if err := errors.Join(api.CheckVersion(u.version), checkPositive("--timeout", u.timeout)); err != nil {
		return cli.Usage(err)
	}

	p, err := u.readPlan(ctx)
	if err != nil {
		return err
	}

	// The plan has text that machines have reported, which must not control the terminal.
	out := output.EscapeControls(u.Out)
	fmt.Fprint(out, p)

	if u.isDryRun || len(p.steps) == 0 {
		return nil
	}

	if !u.isConfirmed {
		if err := u.Confirm(ctx, "upgrade"); err != nil {
			return err
		}
	}

	// This run resumes an earlier one, which may have stopped because the version broke the node it upgraded last.
	if p.lastNode != "" {
		if err := u.awaitLastNode(ctx, p.lastNode); err != nil {
			return u.explainStop(ctx, nodeNamed(p.lastNode), len(p.steps), err)
		}
	}

	for i, next := range p.steps {
		fmt.Fprintf(u.Err, "upgrading %s (%d of %d)\n", next.machine, i+1, len(p.steps))

		if err := u.upgradeMachine(ctx, next.machine); err != nil {
			return u.explainStop(ctx, next.machine, len(p.steps)-i-1, err)
		}

		fmt.Fprintf(out, "%s runs %s\n", next.machine, u.version)
	}

	return u.printResult(ctx)
}

func checkPositive(flag string, value time.Duration) error {
	if value <= 0 {
		return cli.Usagef("%s must be positive, got %s", flag, value)
	}

	return nil
}

// readPlan observes all machines, and computes the plan.
func (u *upgrade) readPlan(ctx context.Context) (plan, error) {
	ctx, cancel := context.WithTimeout(ctx, u.timeout)
	defer cancel()

	s := state{Version: u.version, Skip: u.skip}

	err := u.retry(ctx, func(ctx context.Context) (err error) {
		s.Servers, _, err = client.Of(u.client, api.Servers).List(ctx, "", nil)
		if err != nil {
			return err
		}

		s.Nodes, _, err = client.Of(u.client, api.Nodes).List(ctx, "", nil)

		return err
	})
	if err != nil {
		return plan{}, err
	}

	for _, name := range u.skip {
		if !slices.ContainsFunc(s.Nodes, func(node *api.Node) bool { return node.Meta.Name == name }) {
			return plan{}, fmt.Errorf("--skip takes the names of nodes, and there is no node %q", name)
		}
	}

	s.Maintenance, err = u.fetchStatuses(ctx, listMachines(s))

	return computePlan(s), err
}

// listMachines returns the machines that the upgrade does not skip.
func listMachines(s state) (machines []machine) {
	for _, server := range s.Servers {
		machines = append(machines, serverNamed(server.Meta.Name))
	}

	for _, node := range s.Nodes {
		if explainSkip(node, s.Skip) == "" {
			machines = append(machines, nodeNamed(node.Meta.Name))
		}
	}

	return machines
}

// fetchStatuses returns the maintenance status of each machine that answers, by machine.String.
func (u *upgrade) fetchStatuses(ctx context.Context, machines []machine) (map[string]api.MaintenanceStatus, error) {
	const parallel = 16

	u.SetWaiting("the machines to report their versions")
	defer u.SetWaiting("")

	var (
		group    errgroup.Group
		mu       sync.Mutex
		statuses = map[string]api.MaintenanceStatus{}
	)

	group.SetLimit(parallel)

	for _, m := range machines {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, cli.CallTimeout)
			defer cancel()

			status, err := u.fetchStatus(ctx, m)
			// The plan lists the machine as one that does not answer.
			if cli.IsTransient(err) {
				return nil
			}

			if err != nil {
				return fmt.Errorf("ask %s for its version: %w", m, err)
			}

			mu.Lock()
			defer mu.Unlock()

			statuses[m.String()] = status

			return nil
		})
	}

	return statuses, group.Wait()
}

// awaitLastNode waits until the node of plan.lastNode and its pods are ready. Otherwise a version that breaks nodes
// would break one more with each run. Their state before the upgrade is unknown, so all must be ready.
func (u *upgrade) awaitLastNode(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, u.timeout)
	defer cancel()

	fmt.Fprintf(u.Err, "checking %s, which was upgraded last; to go on without it, use --skip %s\n",
		nodeNamed(name), name)

	// Await polls until the function returns "". Any other text says what it still waits for.
	return u.Await(ctx, func(ctx context.Context) (string, error) {
		node, err := client.Of(u.client, api.Nodes).Get(ctx, "", name)
		if err != nil {
			return "", err
		}

		if waitingFor := describeUnready(node); waitingFor != "" {
			return waitingFor, nil
		}

		return u.checkPodsOn(ctx, name)
	})
}

// upgradeMachine installs the version on a machine, and waits until that is as healthy as before.
func (u *upgrade) upgradeMachine(ctx context.Context, m machine) error {
	ctx, cancel := context.WithTimeout(ctx, u.timeout)
	defer cancel()

	if m.isServer {
		return u.upgradeServer(ctx, m)
	}

	return u.upgradeNode(ctx, m)
}

// upgradeServer relies on the server to refuse the request while another one is down or restarts.
func (u *upgrade) upgradeServer(ctx context.Context, m machine) error {
	if err := u.Await(ctx, u.checkNoServerReboots); err != nil {
		return err
	}

	if err := u.install(ctx, m); err != nil {
		return err
	}

	return u.Await(ctx, func(ctx context.Context) (string, error) {
		server, err := client.Of(u.client, api.Servers).Get(ctx, "", m.name)
		if err != nil {
			return "", err
		}

		if server.Status.Version != u.version {
			return u.describeOtherVersion(m, server.Status.Version), nil
		}

		return u.checkServer(ctx, server)
	})
}

// checkNoServerReboots is the condition that no server is about to go down with its machine. Such a server still
// answers, so the others do not refuse a request.
func (u *upgrade) checkNoServerReboots(ctx context.Context) (string, error) {
	servers, _, err := client.Of(u.client, api.Servers).List(ctx, "", nil)
	if err != nil {
		return "", err
	}

	node, err := u.findRebootingServer(ctx, servers)
	if node == nil {
		return "", err
	}

	return fmt.Sprintf("the reboot of %s, which is a server: to resume it, run clusterd node reboot %s",
		node.Ref(), node.Meta.Name), nil
}

func (u *upgrade) upgradeNode(ctx context.Context, m machine) error {
	var (
		before *api.Node
		apps   []*api.App
	)

	nodes := client.Of(u.client, api.Nodes)

	err := u.retry(ctx, func(ctx context.Context) (err error) {
		before, err = nodes.Get(ctx, "", m.name)
		if err != nil {
			return err
		}

		apps, err = u.listAppsOn(ctx, m.name)
		if err != nil || u.force {
			return err
		}

		// Containers keep running during an upgrade, but a failed one can take the node down.
		return u.checkQuorums(ctx, m.name)
	})
	if err != nil {
		return err
	}

	if err := u.install(ctx, m); err != nil {
		return err
	}

	err = u.Await(ctx, func(ctx context.Context) (string, error) {
		node, err := nodes.Get(ctx, "", m.name)

		switch {
		case err != nil:
			return "", err
		case node.Status.Version != u.version:
			return u.describeOtherVersion(m, node.Status.Version), nil
		case hasSameProblem(before.Status.Health, node.Status.Health):
			return "", nil
		}

		return describeUnready(node), nil
	})
	if err != nil {
		return err
	}

	return u.awaitApps(ctx, apps)
}

// hasSameProblem reports whether a node is not ready for a reason that it had before, such as a full disk.
func hasSameProblem(before, now api.NodeHealth) bool {
	return now.Verdict == api.VerdictNotReady && before.Verdict == now.Verdict && before.Reason == now.Reason
}

func (u *upgrade) install(ctx context.Context, m machine) error {
	request := api.MaintenanceRequest{Action: api.MaintenanceInstall, Version: u.version, NoRollback: u.noRollback}
	return u.Await(ctx, u.newTask(m, request).advance)
}

func (u *upgrade) describeOtherVersion(m machine, version string) string {
	return fmt.Sprintf("%s to report version %s instead of %s", m, u.version, version)
}

// explainStop returns the error of an upgrade that has stopped at a machine, with the ways to go on.
func (u *upgrade) explainStop(ctx context.Context, m machine, untouched int, cause error) error {
	resume := "clusterd upgrade " + u.version

	if ctx.Err() != nil {
		fmt.Fprintf(u.Err, "%s completes an installation that it has begun. To resume: %s\n", m, resume)
		return ctx.Err()
	}

	if !m.isServer {
		resume += ", with --skip " + m.name + " to leave this node out"
	}

	return fmt.Errorf("the upgrade stopped at %s: %w\nMachines that were not touched: %d. "+
		"For details: clusterd logs %[1]s. To resume: %[4]s", m, cause, untouched, resume)
}

// printResult plans again, because machines may have joined, or somebody may have installed another version.
func (u *upgrade) printResult(ctx context.Context) error {
	rest, err := u.readPlan(ctx)
	if err != nil {
		return fmt.Errorf("check the result: %w", err)
	}

	if len(rest.steps) > 0 {
		return fmt.Errorf("machines have joined or changed meanwhile: to upgrade them, run the command again:\n%s",
			strings.TrimSpace(rest.String()))
	}

	fmt.Fprintf(u.Out, "Upgrade complete: %d at %s, %d skipped.\n", rest.current, u.version, len(rest.skipped))

	return nil
}
