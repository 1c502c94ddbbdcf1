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
	"sync/atomic"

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
	cachePath      = "/cache"
	repositoryPath = "/repository"
)

// repository is a restic repository whose commands run in a sandbox.
type repository struct {
	restic.Repository
	name string // as the user knows it

	// volume is the UID of the volume whose backups a restore prefers, unless it names a backup by ID. The repository
	// may also have backups of earlier volumes with the same name.
	volume string

	cache   string // mount point on the node
	sandbox sandbox.Sandbox
	dir     *os.File // of a repository on the node

	// refusal is why the last connection was forbidden, if it was. restic learns only that its proxy has failed.
	refusal atomic.Pointer[egress.RefusedError]
}

// openRepository returns the repository for a task of the volume: a backup, a restore, or the check for existing
// backups. Callers must close it.
func (w *worker) openRepository(ctx context.Context, t task) (*repository, error) {
	access, err := w.fetchAccess(ctx, t)
	if err != nil {
		return nil, err
	}

	name := w.getHostname()
	r := &repository{
		Repository: restic.Repository{
			Location: access.Repository,
			Secret:   access.Secret,
			// These settings help restic to stay within the sandbox's limits of CPU and memory.
			Env: []string{"GOMAXPROCS=2", "GOMEMLIMIT=1GiB"},
		},
		name:   access.Repository,
		volume: access.Volume,
		sandbox: sandbox.Sandbox{
			Hostname:     name,
			Cgroup:       filepath.Join(w.cfg.Cgroup, name),
			Capabilities: []int{unix.CAP_DAC_OVERRIDE},
		},
	}
	r.Start = func(cmd *exec.Cmd) error { return r.sandbox.Start(cmd) }
	r.setDialer(newDialer(w.ref.Namespace, access, w.cfg.Cluster))

	if api.IsDirectoryRepository(r.name) {
		err = r.mountDirectory(t)
	} else {
		err = r.checkReachable(ctx)
	}

	if err != nil {
		return nil, r.explain(err)
	}

	if err := r.mountCache(filepath.Join(w.cacheDir(), name)); err != nil {
		r.close()
		return nil, fmt.Errorf("create the cache of restic: %w", err)
	}

	if err := w.followPassword(ctx, r, t, access); err != nil {
		if t == taskBackup { // other tasks must not write
			w.unlockAfter(ctx, r, err)
		}

		r.close()

		return nil, r.explain(err)
	}

	return r, nil
}

// setDialer sets how restic and this process connect to the store.
func (r *repository) setDialer(dial func(context.Context, string) (net.Conn, error)) {
	r.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		refusal, _ := errors.AsType[*egress.RefusedError](err)
		r.refusal.Store(refusal)

		return conn, err
	}
	r.sandbox.Dial = r.Dial
}

// getHostname returns the host name of each run of restic, by which it recognizes the locks of a killed predecessor as
// stale. That does not follow the ID of the data: a restore or an adoption changes it, and kills the running task.
func (w *worker) getHostname() string {
	return fmt.Sprintf("restic-%.8x", sha256.Sum256([]byte(w.cfg.Node+"/"+w.ref.String())))
}

// unlockAfter removes the locks that a failed or interrupted backup has left. The volume's next node cannot do that.
func (w *worker) unlockAfter(ctx context.Context, r *repository, failure error) {
	if err := r.UnlockAfter(ctx, failure); err != nil {
		w.log.Debug("stale locks not removed", "repository", r.name, "error", err) // usually the cause of failure
	}
}

func (k *Keeper) cacheDir() string { return filepath.Join(k.cfg.RunDir, "cache") }

// mountCache gives restic an empty cache. It is in memory, where it counts towards the limit of the sandbox: on the
// disk, a hostile repository could fill the node.
func (r *repository) mountCache(point string) error {
	if err := os.MkdirAll(point, 0o700); err != nil {
		return err
	}

	if err := unix.Mount("cache", point, "tmpfs", unix.MS_NOEXEC, "mode=0700"); err != nil {
		return err
	}

	r.cache = point
	r.CacheDir = cachePath
	r.sandbox.Mounts = append(r.sandbox.Mounts, sandbox.Mount{Source: point, Target: cachePath, IsWritable: true})

	return nil
}

func (w *worker) fetchAccess(ctx context.Context, t task) (access api.BackupAccess, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	path := client.Path(api.Volumes.Info(), w.ref.Namespace, w.ref.Name) + "/repository"

	err = w.cfg.Client.Call(ctx, http.MethodGet, path, url.Values{"for": {string(t)}}, nil, &access)
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Code == api.Conflict {
		// Only the wording changes here. A conflict tells the user why the volume cannot use the repository, and its
		// message is returned without the volume's name as a prefix.
		return access, errors.New(refusal.Message)
	}

	return access, err
}

func (r *repository) close() {
	if r.cache != "" {
		_ = unix.Unmount(r.cache, unix.MNT_DETACH) // the next start of the agent tries again
		_ = os.Remove(r.cache)
	}

	r.sandbox.Close()

	if r.dir != nil {
		r.dir.Close()
	}
}

// isShared reports whether the repository is a directory on a network file system. FUSE does not count, because it
// may as well be a local disk.
func (r *repository) isShared() bool {
	network := []uint32{unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC}

	var st unix.Statfs_t

	return r.dir != nil && unix.Fstatfs(int(r.dir.Fd()), &st) == nil && slices.Contains(network, uint32(st.Type))
}

// removePartialPacks deletes the temporary files of an interrupted restic in a directory, which prune does not see.
// A team may control that directory, so no link is followed.
func (r *repository) removePartialPacks() {
	// restic keeps its packs in data/00 to data/ff. maxNames bounds the work in a directory that a team has flooded.
	const packDirs, maxNames = 256, 10_000

	for i := range packDirs {
		fd, err := unix.Openat2(int(r.dir.Fd()), fmt.Sprintf("data/%02x", i), &unix.OpenHow{
			Flags:   unix.O_DIRECTORY | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_NO_SYMLINKS,
		})
		if err != nil {
			continue
		}

		dir := os.NewFile(uintptr(fd), "packs")
		names, _ := dir.Readdirnames(maxNames) // what stays only takes space

		for _, name := range names {
			if strings.Contains(name, "-tmp-") {
				_ = unix.Unlinkat(fd, name, 0)
			}
		}

		dir.Close()
	}
}

// explain adds the repository to an error of it.
func (r *repository) explain(err error) error {
	if errors.Is(err, restic.ErrWrongPassword) {
		err = fmt.Errorf("%w: correct %s in the secret", restic.ErrWrongPassword, restic.PasswordKey)
	}

	if refusal := r.refusal.Load(); refusal != nil && errors.Is(err, restic.ErrUnreachable) {
		err = refusal
	}

	return fmt.Errorf("repository %s: %w", r.name, err)
}

// showFiles lets restic see a directory at filesPath, with further capabilities, until hide is called.
func (r *repository) showFiles(files sandbox.Mount, capabilities []int) (hide func()) {
	previous := r.sandbox

	files.Target = filesPath
	r.sandbox.Mounts = append(slices.Clone(previous.Mounts), files)
	r.sandbox.Capabilities = slices.Concat(previous.Capabilities, capabilities)

	return func() { r.sandbox = previous }
}

// checkReachable connects to the S3 server once, to fail early and with the real cause. restic would retry for minutes,
// and learn only that the proxy of its sandbox fails.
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
	// To is where the namespace's pods may connect by default (access.to), and Bound is the upper limit of that
	// (allow.access.to). A server must be allowed by both. No pod is involved, so the namespace counts as the client.
	owner := api.Namespaces.Ref("", namespace)
	allowed := netpolicy.To.ParseWithin(owner, &api.Access{To: access.To}, &api.Access{To: access.Bound})
	store, _ := api.ParseS3Repository(access.Repository) // nil for a directory

	return func(ctx context.Context, hostPort string) (net.Conn, error) {
		host, portText, _ := net.SplitHostPort(hostPort) // the dialer reports an invalid address

		port, err := api.ParsePeerPort(portText)
		if err != nil {
			return nil, err
		}

		// Allowing the host in backup.to allows its other names for the same bucket, which a user cannot foresee.
		names := []string{strings.ToLower(host)}
		if store != nil && restic.IsHostOfBucket(store, names[0]) {
			names = append(names, strings.ToLower(store.Hostname()))
		}

		return egress.NewDialer(func(address netip.Addr) error {
			isAllowed := func(name string) bool {
				return allowed.Allows(owner, netpolicy.Endpoint{Address: address.Unmap(), Host: name}, port)
			}

			if !slices.ContainsFunc(names, isAllowed) {
				message := fmt.Sprintf("namespace %s may not connect to %s: add it to access.to of the namespace",
					namespace, hostPort)

				return &egress.RefusedError{Message: message}
			}

			return cluster().Check(address)
		}).DialContext(ctx, "tcp", hostPort)
	}
}

// mountDirectory gives the sandbox the directory of the repository, which is two levels below the setting backup.to.
// For a backup it creates these two levels. It never creates backup.to, which may be a disk that is not mounted.
func (r *repository) mountDirectory(t task) (err error) {
	// A missing repository proves that there are no backups only if backup.to, two levels above it, is there.
	if _, err := os.Lstat(r.name); t == taskCheck && errors.Is(err, os.ErrNotExist) {
		to, err := openDirectory(filepath.Dir(filepath.Dir(r.name)))
		if err != nil {
			return err
		}
		defer to.Close()

		return restic.ErrNoRepository
	}

	isForBackup := t == taskBackup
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
	r.Dir = fmt.Sprintf("/proc/self/fd/%d", r.dir.Fd())
	r.sandbox.Mounts = []sandbox.Mount{{Source: r.Dir, Target: repositoryPath, IsWritable: isForBackup}}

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
