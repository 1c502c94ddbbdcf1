//go:build linux

package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/backup/sandbox"
)

// The paths that restic sees.
const (
	filesPath      = "/data"
	repositoryPath = "/repository"
)

// repository is a restic repository whose commands run in a sandbox.
type repository struct {
	restic.Repository
	name    string // as the user knows it
	sandbox sandbox.Sandbox
	dir     *os.File // of a repository on the node
}

// openRepository returns the repository for the next backup of the volume, or that of its restore. Callers must
// close it.
func (w *worker) openRepository(ctx context.Context, t task) (*repository, error) {
	access, err := w.fetchAccess(ctx, t)
	if err != nil {
		return nil, err
	}

	name := fmt.Sprintf("restic-%.8x", sha256.Sum256([]byte(w.cfg.Node+"/"+w.id)))
	r := &repository{
		Repository: restic.Repository{
			Location: access.Repository,
			Secret:   access.Secret,
			Env:      []string{"GOMAXPROCS=2", "GOMEMLIMIT=1GiB"},
		},
		name: access.Repository,
		sandbox: sandbox.Sandbox{
			Hostname:     name,
			Cgroup:       filepath.Join(w.cfg.Cgroup, name),
			Capabilities: []int{unix.CAP_DAC_OVERRIDE},
			Dial:         newDialer(w.ref.Namespace, access, w.cfg.Cluster),
		},
	}
	r.Start = func(cmd *exec.Cmd) error { return r.sandbox.Start(cmd) }

	if api.IsDirectoryRepository(r.name) {
		err = r.mountDirectory(t == taskBackup)
	} else {
		err = r.checkReachable(ctx)
	}

	if err != nil {
		return nil, r.explain(err)
	}

	return r, nil
}

func (w *worker) fetchAccess(ctx context.Context, t task) (access api.BackupAccess, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	path := client.Path(api.Volumes.Info(), w.ref.Namespace, w.ref.Name) + "/repository"

	err = w.cfg.Client.Call(ctx, http.MethodGet, path, url.Values{"for": {string(t)}}, nil, &access)
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Code == api.Conflict {
		return access, errors.New(refusal.Message)
	}

	return access, err
}

func (r *repository) close() {
	r.sandbox.Close()

	if r.dir != nil {
		r.dir.Close()
	}
}

// explain adds the repository to an error of it.
func (r *repository) explain(err error) error {
	if errors.Is(err, restic.ErrWrongPassword) {
		err = fmt.Errorf("%w: correct %s in the secret", restic.ErrWrongPassword, restic.PasswordKey)
	}

	return fmt.Errorf("repository %s: %w", r.name, err)
}

// withFiles calls run while restic can see a directory at filesPath, and has further capabilities.
func (r *repository) withFiles(files sandbox.Mount, capabilities []int, run func() error) error {
	previous := r.sandbox
	defer func() { r.sandbox = previous }()

	files.Target = filesPath
	r.sandbox.Mounts = append(slices.Clone(previous.Mounts), files)
	r.sandbox.Capabilities = slices.Concat(previous.Capabilities, capabilities)

	return run()
}

// checkReachable fails at once and with the cause where restic would try for minutes, and learn only that the
// proxy fails.
func (r *repository) checkReachable(ctx context.Context) error {
	endpoint, err := api.ParseS3Repository(r.name)
	if err != nil {
		return err
	}

	conn, err := r.sandbox.Dial(ctx, egress.HostPort(endpoint))
	if refusal, ok := errors.AsType[*egress.RefusedError](err); ok {
		return refusal
	}

	if err != nil {
		return fmt.Errorf("%w: %w", restic.ErrUnreachable, err)
	}

	return conn.Close()
}

// newDialer returns a function that connects to servers outside the cluster that the pods of a namespace may reach.
func newDialer(
	namespace string, access api.BackupAccess, cluster func() egress.Cluster,
) func(context.Context, string) (net.Conn, error) {
	owner := api.Namespaces.Ref("", namespace)
	allowed := netpolicy.To.ParseWithin(owner, &api.Access{To: access.To}, &api.Access{To: access.Bound})

	return func(ctx context.Context, hostPort string) (net.Conn, error) {
		host, portText, _ := net.SplitHostPort(hostPort) // the dialer reports an invalid address

		port, err := api.ParsePeerPort(portText)
		if err != nil {
			return nil, err
		}

		return egress.NewDialer(func(address netip.Addr) error {
			peer := netpolicy.Endpoint{Address: address.Unmap(), Host: strings.ToLower(host)}
			if !allowed.Allows(owner, peer, port) {
				message := fmt.Sprintf("namespace %s may not connect to %s: add it to access.to of the namespace",
					namespace, hostPort)

				return &egress.RefusedError{Message: message}
			}

			return cluster().Check(address)
		}).DialContext(ctx, "tcp", hostPort)
	}
}

// mountDirectory gives the sandbox the directory of the repository. For a backup it creates that, but not the
// directory backup.to, which may be a disk that is not mounted.
func (r *repository) mountDirectory(isForBackup bool) (err error) {
	if isForBackup {
		namespaceDir := filepath.Dir(r.name)
		if err := cmp.Or(createDirectory(namespaceDir), createDirectory(r.name)); err != nil {
			return err
		}
	}

	if r.dir, err = openDirectory(r.name); err != nil {
		return err
	}

	r.Location = repositoryPath
	r.sandbox.Mounts = []sandbox.Mount{{
		Source:     fmt.Sprintf("/proc/self/fd/%d", r.dir.Fd()),
		Target:     repositoryPath,
		IsWritable: isForBackup,
	}}

	return nil
}

func createDirectory(path string) error {
	parent, err := openDirectory(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()

	if err := unix.Mkdirat(int(parent.Fd()), filepath.Base(path), 0o700); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("create %s: %w", path, err)
	}

	return nil
}

// openDirectory follows no symbolic link, with which a pod could lead restic out of what its namespace allows.
func openDirectory(path string) (*os.File, error) {
	fd, err := unix.Openat2(unix.AT_FDCWD, path, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_NO_SYMLINKS,
	})

	switch {
	case errors.Is(err, unix.ENOENT):
		return nil, fmt.Errorf("the node has no directory %s: create or mount it there", path)
	case errors.Is(err, unix.ELOOP):
		return nil, fmt.Errorf("%s contains a symbolic link on the node: use the path that it points to", path)
	case err != nil:
		return nil, fmt.Errorf("open %s: %w", path, err)
	}

	return os.NewFile(uintptr(fd), path), nil
}
