package install

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/jointoken"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// The type member is the plan for one machine. An approval is a record in the cluster that the user has allowed a
// daemon of a machine to join. It is kept until the daemon has joined, so that an interrupted installation can resume
// (see approval.go). The login is what this computer saves to reach the cluster.

// parallelMachines is how many machines get their packages at the same time.
const parallelMachines = 8

// apply installs the packages on all machines, and then starts the servers one at a time, and the nodes.
func (in *installer) apply(ctx context.Context, p plan) error {
	if p.cluster.exists {
		err := in.do(ctx, "preparing the cluster", func(ctx context.Context) error { return in.prepare(ctx, &p) })
		if err != nil {
			return err
		}
	}

	var group errgroup.Group // a failure does not interrupt dpkg on the other machines

	group.SetLimit(parallelMachines)

	for _, m := range p.members {
		group.Go(func() error { return in.installPackages(ctx, p.source, &m) })
	}

	if err := group.Wait(); err != nil {
		return err
	}

	// All packages are installed before any daemon starts. chooseDaemons relies on that to resume.
	// The role "both" lists the server before the node, so the cluster exists when the nodes join.
	for _, daemon := range roles["both"] {
		for _, m := range p.members {
			if err := in.ensureDaemon(ctx, &p, &m, daemon); err != nil {
				return err
			}
		}
	}

	if p.mustCreateNetwork() {
		err := in.do(ctx, "setting the ACME account", func(ctx context.Context) error {
			_, err := client.Of(in.login.client, api.Networks).Create(ctx, p.newNetwork())
			return err
		})
		if err != nil {
			return err
		}
	}

	provider, err := installProvider(p.source)
	if err != nil {
		return fmt.Errorf("install the provider: %w", err)
	}

	out := output.EscapeControls(in.Out)
	fmt.Fprintf(out, "The cluster %s is ready, and this computer is logged in.\n%s\n", p.cluster.label, provider)

	// New daemons got the version of the cluster. A newer local build was only copied to the machines.
	if p.source.repository.IsLocal() && p.runsOtherVersion() {
		fmt.Fprintf(out, "When all machines have the new build, install it with: clusterd upgrade %s\n",
			p.source.version)
	}

	return nil
}

// prepare stores what a later run needs to resume. The login comes last: with it, the cluster no longer counts as
// being created, and joins need their approvals.
func (in *installer) prepare(ctx context.Context, p *plan) error {
	if err := in.recordApprovals(ctx, p); err != nil {
		return err
	}

	return in.saveLogin()
}

// runsOtherVersion reports whether a server or a node has another version than the newest build.
func (p *plan) runsOtherVersion() bool {
	return p.version != p.source.version || slices.ContainsFunc(p.cluster.nodes, func(node *api.Node) bool {
		return node.Status.Version != "" && node.Status.Version != p.source.version
	})
}

func (in *installer) installPackages(ctx context.Context, s source, m *member) error {
	for _, name := range m.uploads {
		err := in.do(ctx, fmt.Sprintf("copying %s to %s", name, m.target), func(ctx context.Context) error {
			return in.upload(ctx, m.target, s, name)
		})
		if err != nil {
			return err
		}
	}

	if !m.needsPackages() {
		return nil
	}

	what := "updating the repository on "
	if len(m.packages.Packages) > 0 {
		what = "installing the packages on "
	}

	return in.do(ctx, what+m.target, func(ctx context.Context) error {
		return in.provision(ctx, m.target, m.packages)
	})
}

// receiveFile is a script that writes its input to the file $1 if it has the SHA-256 hash $2.
const receiveFile = `set -e; umask 022; mkdir -p "${1%/*}"; part="$1.$$"; trap 'rm -f "$part"' EXIT; ` +
	`cat >"$part"; echo "$2  $part" | sha256sum --check --quiet >&2; sync "$part"; mv "$part" "$1"`

func (in *installer) upload(ctx context.Context, target string, s source, name string) error {
	file, err := os.Open(filepath.Join(s.dir, name))
	if err != nil {
		return err
	}
	defer file.Close()

	to := path.Join(provision.LocalRepository, name)
	_, err = in.ssh.run(ctx, target, file, "sh", "-c", receiveFile, "sh", to, s.hashes[name])

	return err
}

func (in *installer) provision(ctx context.Context, target string, script provision.Script) error {
	text, err := script.Render()
	if err != nil {
		return err
	}

	_, err = in.ssh.runScript(ctx, target, text)

	return err
}

// ensureDaemon starts a daemon of a machine if it is new, and waits until it has joined the cluster and is ready.
func (in *installer) ensureDaemon(ctx context.Context, p *plan, m *member, daemon maintenance.Daemon) error {
	if !m.has(daemon) {
		return nil
	}

	verb := "checking"
	if m.mustStart(daemon) {
		verb = "starting"
	}

	return in.do(ctx, fmt.Sprintf("%s %s/%s", verb, nameRole(daemon), m.name), func(ctx context.Context) error {
		if m.mustStart(daemon) {
			if err := in.start(ctx, p, m, daemon); err != nil {
				return err
			}
		}

		check := in.checkServer
		if daemon == maintenance.Node {
			check = in.checkNode
		}

		if err := in.Await(ctx, func(ctx context.Context) (string, error) { return check(ctx, m) }); err != nil {
			return err
		}

		err := in.removeApprovals(ctx, p, func(token *api.Token) bool { return approves(token, m, daemon) })
		if err != nil || daemon == maintenance.Node {
			return err
		}

		// Only a server is added to the login, as an address to which clients can fail over.
		return in.addToLogin(m)
	})
}

func (in *installer) start(ctx context.Context, p *plan, m *member, daemon maintenance.Daemon) error {
	// The first server creates the cluster, so it needs no token, and only now can approvals be stored.
	if daemon == maintenance.Server && p.isFirst(m) {
		if err := in.provision(ctx, m.target, p.newStartScript(m, daemon, pki.JoinToken{})); err != nil {
			return err
		}

		if err := in.connectAsAdmin(ctx, m.machine, m.address.String()); err != nil {
			return err
		}

		return in.prepare(ctx, p)
	}

	token, err := jointoken.Generate(in.login.ca)
	if err != nil {
		return err
	}

	_, err = jointoken.Register(ctx, in.login.client, token, api.TokenSpec{
		Role:        nameRole(daemon),
		Name:        m.name,
		MaxUses:     1,
		ExpiresAt:   api.Now().Add(time.Hour),
		Description: "clusterd install of " + m.name,
	})
	if err != nil {
		return fmt.Errorf("create a join token: %w", err)
	}

	return in.provision(ctx, m.target, p.newStartScript(m, daemon, token))
}

// checkServer returns what a joining server still waits for, or "" once it has its vote or is a standby. The next
// server must not start earlier, because the store adds only one learner at a time.
func (in *installer) checkServer(ctx context.Context, m *member) (waitingFor string, err error) {
	s, err := client.Of(in.login.client, api.Servers).Get(ctx, "", m.name)

	switch {
	case api.Is(err, api.NotFound):
		return fmt.Sprintf("server/%s to join; its log is journalctl -u clusterd on %s", m.name, m.target), nil
	case err != nil:
		return "", err
	case slices.Contains([]api.ServerRole{api.ServerLeader, api.ServerVoter, api.ServerStandby}, s.Status.Role):
		return "", nil
	}

	return describeWait(s.Ref(), "to get its vote", string(s.Status.Role), s.Status.Message), nil
}

func (in *installer) checkNode(ctx context.Context, m *member) (waitingFor string, err error) {
	node, err := client.Of(in.login.client, api.Nodes).Get(ctx, "", m.name)

	switch {
	case api.Is(err, api.NotFound):
		return fmt.Sprintf("node/%s to join; its log is journalctl -u nodeagent on %s", m.name, m.target), nil
	case err != nil:
		return "", err
	case node.Status.Health.Schedulable():
		return "", nil
	}

	return describeWait(node.Ref(), "to be ready", string(node.Status.Health.Verdict), node.Status.Health.Message), nil
}

func describeWait(object api.Ref, goal string, details ...string) string {
	text := object.String() + " " + goal

	for _, detail := range details {
		if detail != "" {
			text += ": " + detail
		}
	}

	return text
}
