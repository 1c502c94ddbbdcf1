// Package helper installs a version of a daemon, or reboots its machine, when the daemon asks for it. It runs as
// root in a separate systemd service, so it outlives the daemon's restart, and can undo a failed installation.
//
// The daemon may be compromised. All that it can choose is a version from the machine's repository, which is
// signed, or a directory that only root can write.
package helper

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
)

// config has the settings of the helper. None of them comes from the daemon.
type config struct {
	daemon  maintenance.Daemon
	dir     string // shared with the daemon
	sources string // apt's source list
	cache   string // for the repository's index and packages; only root may write it

	startTimeout time.Duration
	healthyFor   time.Duration
}

// NewCommand returns the hidden command that runs the helper of a daemon, which shares defaultDir with it.
func NewCommand(daemon maintenance.Daemon, defaultDir string) *cobra.Command {
	cfg := config{daemon: daemon}

	cmd := &cobra.Command{
		Use:    "maintain",
		Short:  "Carry out a request of clusterd upgrade or clusterd node reboot (systemd runs this)",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE:   func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), cfg, cmd.ErrOrStderr()) },
	}

	flags := cmd.Flags()
	flags.StringVar(&cfg.dir, "dir", defaultDir, "directory with the request")
	flags.StringVar(&cfg.sources, "sources", provision.SourceList, "the only source list of apt")
	flags.StringVar(
		&cfg.cache,
		"cache-dir",
		filepath.Join("/var/cache", daemon.HelperUnit()),
		"directory for downloads",
	)
	flags.DurationVar(&cfg.startTimeout, "start-timeout", 5*time.Minute, "how long the daemon may take to start")
	flags.DurationVar(&cfg.healthyFor, "healthy-for", 10*time.Second, "how long the daemon must then keep running")

	return cmd
}

// job is the work on one request.
type job struct {
	config

	shared  maintenance.Dir
	request maintenance.Request
	log     io.Writer
}

// run carries out the waiting request, if there is one. It fails unless the request has succeeded.
func run(ctx context.Context, cfg config, log io.Writer) error {
	j := &job{config: cfg, shared: maintenance.Dir(cfg.dir), log: log}

	unlock, err := j.shared.Lock()
	if err != nil {
		// systemd would start the helper again and again while the request exists.
		return errors.Join(err, j.removeRequest())
	}
	defer unlock()

	err = j.takeRequest()
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	if err != nil {
		return err
	}

	phase, err := j.carryOut(ctx)
	if err != nil {
		return errors.Join(err, j.writeResult(phase, err.Error()))
	}

	return j.writeResult(phase, "")
}

// takeRequest reads the request, and reports that it has started. It removes even an invalid request, because
// systemd starts the helper again while the file exists.
func (j *job) takeRequest() (err error) {
	defer func() { err = errors.Join(err, j.removeRequest()) }()

	j.request, err = j.shared.ReadRequest()
	if err != nil {
		return err
	}

	if err := j.request.Check(j.daemon); err != nil {
		return err
	}

	return j.writeResult(api.MaintenanceRunning, "starting")
}

func (j *job) removeRequest() error { return os.RemoveAll(j.shared.RequestPath()) }

// carryOut returns the phase in which the request ends, and the cause unless that is api.MaintenanceDone.
func (j *job) carryOut(ctx context.Context) (api.MaintenancePhase, error) {
	if j.request.IsExpired(time.Now()) {
		return api.MaintenanceRefused, fmt.Errorf("the request expired after %s, before %s.service started",
			maintenance.RequestTTL, j.daemon.HelperUnit())
	}

	// api.MaintenanceCheck needs no case: it only shows that the helper carries out requests.
	switch j.request.Action {
	case api.MaintenanceInstall:
		return j.upgrade(ctx)
	case api.MaintenanceReboot:
		if err := j.reboot(ctx); err != nil {
			return api.MaintenanceRefused, err
		}
	}

	return api.MaintenanceDone, nil
}

// reboot reboots the machine when no packages are being installed, because half a kernel may not boot. It waits for
// that until the request expires.
func (j *job) reboot(ctx context.Context) error {
	if maintenance.IsDpkgLocked() {
		j.reportStep("waiting for apt or dpkg to finish")
	}

	for maintenance.IsDpkgLocked() {
		if j.request.IsExpired(time.Now()) {
			return errors.New("apt or dpkg is running, and a reboot would interrupt it: try again when it has finished")
		}

		if err := wait.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}

	j.reportStep("rebooting")

	_, err := j.execute(ctx, "systemctl", "reboot")
	if errors.Is(err, context.Canceled) {
		return nil // the shutdown has stopped this service before systemctl returned
	}

	return err
}

// upgrade installs the requested version. If that fails or does not keep running, it installs the previous one.
func (j *job) upgrade(ctx context.Context) (api.MaintenancePhase, error) {
	target := debversion.Convert(j.request.Version)

	previous, err := j.prepare(ctx, target)
	if err != nil {
		return api.MaintenanceRefused, err
	}

	cause := j.switchTo(ctx, target)

	switch {
	case cause == nil:
		return api.MaintenanceDone, nil
	case ctx.Err() != nil:
		return api.MaintenanceFailed, fmt.Errorf("%s.service was stopped: %w", j.daemon.HelperUnit(), cause)
	case j.request.NoRollback || previous == target:
		return api.MaintenanceFailed, fmt.Errorf("%w\nThere is no version to go back to: %s", cause, j.describeRepair())
	}

	if err := j.switchTo(ctx, previous); err != nil {
		return api.MaintenanceFailed, fmt.Errorf("%w\nGoing back has failed, too: %w\nTo repair it, %s",
			cause, err, j.describeRepair())
	}

	return api.MaintenanceRolledBack, fmt.Errorf("%w\nThe machine went back to %s", cause, previous)
}

// describeRepair returns the way out. The machine's index may lack the version, because the helper has its own.
func (j *job) describeRepair() string {
	const format = "read journalctl -u %[1]s on the machine, and run apt-get update && apt-get install %[1]s=VERSION"

	return fmt.Sprintf(format, j.daemon)
}

// prepare checks and downloads all that the upgrade and its rollback need. It returns the installed version.
func (j *job) prepare(ctx context.Context, target string) (installed string, err error) {
	if err := checkSourceList(j.sources); err != nil {
		return "", err
	}

	installed, err = j.readInstalledVersion(ctx)
	if err != nil {
		return "", err
	}

	j.reportStep("reading the repository")

	if err := j.updateIndex(ctx); err != nil {
		return "", fmt.Errorf("cannot read the repository in %s: %w", j.sources, err)
	}

	if err := j.download(ctx, target); err != nil {
		return "", fmt.Errorf("cannot download %s %s from the repository in %s: %w", j.daemon, target, j.sources, err)
	}

	if err := j.checkLevel(ctx, target); err != nil {
		return "", err
	}

	// Neither case has a rollback to download. After a reinstallation, it would install the failed version again.
	if j.request.NoRollback || installed == target {
		return installed, nil
	}

	if err := j.download(ctx, installed); err != nil {
		return "", fmt.Errorf("a failed upgrade could not be undone, because the installed version %s cannot be "+
			"downloaded: add it to the repository, or upgrade with --no-rollback: %w", installed, err)
	}

	return installed, nil
}

// checkLevel returns an error if a server of this version would refuse to start in the cluster. The level is the
// compatibility version that the servers share (see api.Level), so the package of a node is not checked.
func (j *job) checkLevel(ctx context.Context, version string) error {
	if j.daemon != maintenance.Server {
		return nil
	}

	level, err := j.readLevel(ctx, version)
	cluster := j.request.Level

	switch {
	case err != nil:
		return err
	case level < cluster:
		return fmt.Errorf("version %s supports level %d, but the cluster is at level %d: "+
			"the only way back is to restore a snapshot from before the upgrade", version, level, cluster)
	case level > cluster+1:
		return fmt.Errorf("version %s has level %d, but the cluster is at level %d: "+
			"upgrade to a version of level %d first", version, level, cluster, cluster+1)
	}

	return nil
}

// switchTo installs a downloaded version, and waits until its daemon has proved to keep running.
func (j *job) switchTo(ctx context.Context, version string) error {
	// The daemon records each start. Installing restarts it, so read the record first to recognize the new start.
	previousStart := j.shared.ReadStart()

	j.reportStep(fmt.Sprintf("installing %s %s", j.daemon, version))

	if err := j.install(ctx, version); err != nil {
		return fmt.Errorf("cannot install %s %s: %w", j.daemon, version, err)
	}

	j.reportStep(fmt.Sprintf("checking that %s %s keeps running", j.daemon, version))

	if err := j.watchDaemon(ctx, previousStart); err != nil {
		return fmt.Errorf("%s %s does not keep running: %w%s", j.daemon, version, err, j.readJournal(ctx))
	}

	return nil
}

// reportStep tells the daemon what the helper does now. A full disk must not stop a rollback, so it only logs errors.
func (j *job) reportStep(step string) {
	fmt.Fprintln(j.log, step)

	if err := j.writeResult(api.MaintenanceRunning, step); err != nil {
		fmt.Fprintln(j.log, "progress not reported:", err)
	}
}

func (j *job) writeResult(phase api.MaintenancePhase, message string) error {
	return j.shared.WriteResult(api.MaintenanceStatus{
		Request: j.request.MaintenanceRequest,
		Phase:   phase,
		Message: message,
	})
}
