// Package install has clusterd install, which sets up machines through ssh. It reads all machines and the cluster,
// computes a plan, and applies it. Running it again resumes it.
//
// It calls the system's ssh, so that agents, known hosts and jump hosts work. The port probe is in Perl, because a bare
// Debian machine has that and none of our programs.
//
// Invariants:
//   - Nothing changes until all machines have passed all checks.
//   - A daemon that has data is never configured, installed or restarted.
//   - A machine's own reports can prevent its join, but never approve it: see approval.go.
//   - Tokens pass only through the standard input and output of ssh.
package install

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
)

// options are the flags of clusterd install.
type options struct {
	role          string
	acmeEmail     string
	names         map[string]string
	addresses     map[string]string
	pods          string
	services      string
	packages      string
	repositoryURL string
	repositoryKey string
	timeout       time.Duration
	isDryRun      bool
	printsScripts bool
}

// Command returns clusterd install.
func Command(env *cli.Env) *cobra.Command {
	var opts options

	cmd := &cobra.Command{
		Use:   "install <[user@]host>...",
		Short: "Set up machines through ssh, as a new cluster or as members of the selected one",
		Long: `Set up Debian machines through ssh, as root or with sudo. With --role, they join the selected
cluster. If none is selected, or --cluster is a new name, they become a new cluster.

The command checks all machines before it changes any, and shows its plan. Afterwards
this computer is logged in, and terraform init finds the provider. Run it again to resume.

The packages are those of make packages. With a newer build, the command copies them to
the members that you name, and restarts nothing: clusterd upgrade then installs them.

Ports, keys and jump hosts of ssh come from ~/.ssh/config. If port 7443 is closed to this
computer, the CLI, the console and Terraform will reach the API through ssh.`,
		Example: `  clusterd install root@203.0.113.1 root@203.0.113.2 root@203.0.113.3 --acme-email ops@example.com
  clusterd install admin@203.0.113.4 --role node
  clusterd install root@203.0.113.9 --cluster staging --dry-run`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, targets []string) error { return run(cmd.Context(), env, opts, targets) },
	}

	f := cmd.Flags()
	f.StringVar(&opts.role, "role", "",
		"server, node or both; required to add machines to a cluster (default: both in a new cluster)")
	f.StringToStringVar(&opts.names, "name", nil, "name of a new machine, as [user@]host=NAME (default: its host name)")
	f.StringVar(&opts.acmeEmail, "acme-email", "",
		"get the certificates of routes from Let's Encrypt with this contact, and accept its terms of service")
	f.StringToStringVar(&opts.addresses, "address", nil,
		"address at which the others reach a machine, as [user@]host=IP (default: that in a private network of all)")
	f.StringVar(&opts.pods, "pods", server.DefaultPods, "network of the pods; cannot be changed later")
	f.StringVar(&opts.services, "services", server.DefaultServices, "network of the services; cannot be changed later")
	f.StringVar(&opts.packages, "packages", "",
		"directory with the results of make packages (default: dist in the clone that has this program)")
	f.StringVar(&opts.repositoryURL, "repository-url", "", "signed apt repository of a release, instead of --packages")
	f.StringVar(&opts.repositoryKey, "repository-key", "", "file with the public key of that repository")
	f.DurationVar(&opts.timeout, "timeout", 20*time.Minute, "how long each step may take")
	f.BoolVar(&opts.isDryRun, "dry-run", false, "only check the machines, and show the plan")
	f.BoolVar(&opts.printsScripts, "print", false, "like --dry-run, and show the scripts without their tokens")
	cmd.MarkFlagsMutuallyExclusive("packages", "repository-url")
	cmd.MarkFlagsRequiredTogether("repository-url", "repository-key")

	return cmd
}

// roles has the daemons of each value of --role.
var roles = map[string][]maintenance.Daemon{
	"":       nil,
	"server": {maintenance.Server},
	"node":   {maintenance.Node},
	"both":   {maintenance.Server, maintenance.Node},
}

// parse returns what the user asks for, without the packages.
func (o options) parse(targets []string) (r request, err error) {
	for _, target := range targets {
		// A leading dash would look like an option to ssh.
		if target == "" || strings.HasPrefix(target, "-") {
			return r, fmt.Errorf("a machine must be a destination of ssh, such as root@203.0.113.1, got %q", target)
		}
	}

	daemons, ok := roles[o.role]
	if !ok {
		return r, fmt.Errorf("--role must be server, node or both, got %q", o.role)
	}

	if o.timeout <= 0 {
		return r, fmt.Errorf("--timeout must be positive, got %s", o.timeout)
	}

	r = request{daemons: daemons, names: o.names, acmeEmail: o.acmeEmail, addresses: map[string]netip.Addr{}}

	if err := r.newNetwork().Spec.Validate(); o.acmeEmail != "" && err != nil {
		return r, fmt.Errorf("--acme-email: %w", err)
	}

	for target, name := range o.names {
		if api.CheckName(name) != nil || !slices.Contains(targets, target) {
			return r, fmt.Errorf("--name must be one of the machines and a name, such as %s=w1, got %s=%s",
				targets[0], target, name)
		}
	}

	for target, text := range o.addresses {
		address, _ := netip.ParseAddr(text)
		if !address.Is4() || !slices.Contains(targets, target) {
			return r, fmt.Errorf("--address must be one of the machines and an IPv4 address, such as %s=10.0.0.1, "+
				"got %s=%s", targets[0], target, text)
		}

		r.addresses[target] = address
	}

	r.pods, r.services, err = server.ParseNetworks(o.pods, o.services)

	return r, err
}

// newNetwork returns the object that --acme-email creates.
func (r request) newNetwork() *api.Network {
	return &api.Network{
		Meta: api.Meta{Name: api.NetworkName},
		Spec: api.NetworkSpec{ACME: &api.ACME{Email: r.acmeEmail}},
	}
}

// installer does the steps of one run that need ssh or the API.
type installer struct {
	*cli.Env

	ssh     *sshClient
	timeout time.Duration     // for each step
	login   login             // of the cluster
	apiURLs map[string]string // by target: where this computer reaches the machine's server
}

func run(ctx context.Context, env *cli.Env, opts options, targets []string) error {
	req, err := opts.parse(targets)
	if err != nil {
		return cli.Usage(err)
	}

	req.source, err = findSource(opts)
	if err != nil {
		return err
	}

	ssh, err := newSSHClient(env.Err)
	if err != nil {
		return err
	}
	defer ssh.close()

	in := &installer{Env: env, ssh: ssh, timeout: opts.timeout, apiURLs: map[string]string{}}
	defer in.login.close()

	p, err := in.check(ctx, req, targets)
	if err != nil {
		return fmt.Errorf("%w\nNothing has changed.", err)
	}

	out := output.EscapeControls(env.Out)
	fmt.Fprint(out, p)

	if opts.printsScripts {
		return p.printScripts(out)
	}

	if opts.isDryRun {
		return nil
	}

	if err := in.apply(ctx, p); err != nil {
		return fmt.Errorf("%w\nTo resume, run the same command again.", err)
	}

	return nil
}

// check reads the machines and the cluster, and returns a plan if nothing is in its way.
func (in *installer) check(ctx context.Context, req request, targets []string) (p plan, err error) {
	var machines []machine

	for _, target := range targets { // one at a time, because ssh may ask about a host key, or for a password
		err := in.do(ctx, "checking "+target, func(ctx context.Context) error {
			m, err := in.inspect(ctx, target)
			machines = append(machines, m)

			return err
		})
		if err != nil {
			return p, err
		}
	}

	existing, err := in.findCluster(ctx, machines)
	if err != nil {
		return p, err
	}

	p = computePlan(req, existing, machines)
	if len(p.problems) == 0 {
		err = in.do(ctx, "checking the ports", func(ctx context.Context) error { return in.checkPorts(ctx, &p) })
	}

	// Both checks add to p.problems. The firewalls come last, because their check uses the failed probes of checkPorts.
	// They are checked even if there are other problems, so that the user can fix them all in one round.
	p.checkFirewalls()

	if len(p.problems) > 0 {
		return p, errors.New("the machines are not ready:\n- " + strings.Join(p.problems, "\n- "))
	}

	return p, err
}

// do announces a step, and limits its time.
func (in *installer) do(ctx context.Context, what string, step func(context.Context) error) error {
	fmt.Fprintln(output.EscapeControls(in.Err), what)

	ctx, cancel := context.WithTimeoutCause(ctx, in.timeout, errors.New("--timeout has passed"))
	defer cancel()

	if err := step(ctx); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}

	return nil
}
