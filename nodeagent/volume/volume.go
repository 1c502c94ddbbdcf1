//go:build linux

// Package volume provides the storage of a node's pods: volumes, which outlive pods,
// scratch space, which is deleted with its pod, and directories of the node.
//
// A volume is an ext4 file system in a file on the node's disk, mounted through a loop
// device. The size of the file system enforces the volume's size. The blocks of the file
// are allocated when it is created, so a full disk is reported then and not by a later
// write. The loop device uses direct I/O wherever that is safe.
//
// A directory would have no size limit, and quotas and LVM need a prepared disk. The price is a commit that costs up to
// three times as much, because each flush also commits the journal of the node's disk (decision 140).
//
// Invariants:
//   - A volume is mounted at most once on the node. All its pods share that mount.
//   - A restarted agent adopts existing mounts. After a reboot, Mount creates them
//     again.
//   - Mount never creates a volume. Only Create does, and only Remove deletes one. The agent
//     decides when.
//   - Mount and Resize refuse a file that is truncated, or was created for another volume.
//   - Neither a host path nor a path in a volume follows symbolic links.
//   - A host path is mounted only while a container starts (see MountHostPaths).
//   - Fill never replaces a file.
package volume

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/locks"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Terms:
//   - The image of a volume is the file with its file system. During a move, it is named sealed, moving or received.
//   - The label is a file beside the image that says for which volume the data was created.
//   - A use directory (usePrefix) in the directory of a pod records that the pod uses a volume.
//   - The shadow is a second image, which backups read.
//   - A tracker marks the chunks that are written, so that a copy can skip the others. Its marks are valid for only one
//     loop device, so a volume with a shadow keeps its device while it is unmounted.
//
// While a volume is being copied for a backup or a move, copyState.open is positive: the volume then stays mounted, and
// can neither grow nor be removed.

// Config has the directories of a node's storage.
type Config struct {
	DataDir string // for the files with the file systems; must survive a reboot
	RunDir  string // for mount points; may be deleted by a reboot
	// DriverDir returns where a driver has mounted the volume with an ID. Only pods with such volumes need it.
	DriverDir func(driver, id string) string
	Log       hclog.Logger
}

// Store provides the storage of one node. Use Open.
type Store struct {
	cfg Config
	log hclog.Logger
	// locks has a lock for each volume, by UID. So the check of a large file
	// system does not delay pods with other volumes. Scratch space needs no lock, because
	// only one goroutine uses it. The host paths of a pod have a lock by the pod's UID.
	locks locks.Set
	// failedRepairs has a failedRepair for each volume that e2fsck could not repair, by UID.
	failedRepairs sync.Map
	// fsckLimit is how long the check of a received file system may delay its pods.
	fsckLimit time.Duration
	// fills admits one Fill at a time for each volume, by UID.
	fills locks.Set

	copies         sync.Map     // a *copyState for each volume, by UID
	faults         atomic.Int32 // copies in a row that failed their checks
	trackerProblem atomic.Value // why the last tracker did not start, as a string
	trackersMu     sync.Mutex   // for mounting the file system of trackers
}

// Open creates the directories and adopts existing mounts.
func Open(cfg Config) (*Store, error) {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	s := &Store{cfg: cfg, log: cfg.Log.Named("volume"), fsckLimit: defaultFsckLimit}
	for _, dir := range []string{s.volumes(), s.scratch(), s.points(), s.pods()} {
		if err := os.MkdirAll(dir, 0o700); err != nil { // the files of pods are not for the users of the node
			return nil, fmt.Errorf("create the directories for volumes: %w", err)
		}
	}

	if err := checkDirectIO(s.volumes()); err != nil {
		s.log.Info("volumes run without direct I/O, which makes parallel reads slow", "dir", s.volumes(), "reason", err)
	}

	if err := s.undoCopies(); err != nil {
		return nil, fmt.Errorf("clean up after copies of volumes: %w", err)
	}

	return s, nil
}

func (s *Store) volumes() string { return filepath.Join(s.cfg.DataDir, "volumes") } // by UID
func (s *Store) scratch() string { return filepath.Join(s.cfg.DataDir, "scratch") } // by pod UID
func (s *Store) points() string  { return filepath.Join(s.cfg.RunDir, "volumes") }  // by UID
func (s *Store) pods() string    { return filepath.Join(s.cfg.RunDir, "pods") }     // by pod UID

func (s *Store) image(uid string) string     { return filepath.Join(s.volumes(), uid, "image") }
func (s *Store) labelFile(uid string) string { return filepath.Join(s.volumes(), uid, "volume.json") }
func (s *Store) point(uid string) string     { return filepath.Join(s.points(), uid) }

// readLabel returns the label of a volume, or the zero value.
func (s *Store) readLabel(uid string) Label {
	// Without its label, the data is not new, so nothing discards it. A pod mounts it once a server has confirmed it.
	label, _, _ := statefile.Read[Label](s.labelFile(uid))
	return label
}

// ListUnreadable returns the copies of the labels that could not be read.
func (s *Store) ListUnreadable() (copies []string) {
	entries, _ := os.ReadDir(s.volumes()) // a node without volumes has no directory
	for _, entry := range entries {
		copies = append(copies, statefile.ListUnreadable(filepath.Join(s.volumes(), entry.Name()))...)
	}

	return copies
}

// SetLabel replaces the label of a volume durably.
func (s *Store) SetLabel(uid string, label Label) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	data, err := json.Marshal(label)
	if err != nil {
		return err
	}

	return atomicfile.Write(s.labelFile(uid), data)
}

// mountContent returns the directory with the files of a pod's volume. It mounts a local one.
func (s *Store) mountContent(dir string, p *api.Pod, name string) (string, error) {
	if driver := p.Spec.VolumeDrivers[name]; driver != "" {
		return s.cfg.DriverDir(driver, p.Spec.VolumeIDs[name]), nil
	}

	return s.mountVolume(dir, p.Spec.VolumeIDs[name])
}

// mountVolume mounts an existing volume for the pod with the directory dir, and returns the directory of its
// files.
func (s *Store) mountVolume(dir, uid string) (string, error) {
	if err := checkUID(uid); err != nil {
		return "", err
	}

	defer s.locks.Lock(uid)()

	// The use directory comes first, because the end of another pod unmounts volumes that have none.
	if err := os.MkdirAll(filepath.Join(dir, usePrefix+uid), 0o700); err != nil {
		return "", err
	}

	if err := s.mountChecked(uid); err != nil {
		return "", err
	}

	if err := migrate.UpgradeVolume(s.point(uid), contentDir, fillsDir); err != nil {
		return "", fmt.Errorf("move the files of an earlier build into the directory %s: %w", contentDir, err)
	}

	return findContent(s.point(uid))
}

// mountChecked checks the file system of a volume and mounts it, unless it is mounted. The caller has locked the
// volume.
func (s *Store) mountChecked(uid string) error {
	state := s.copyState(uid)

	switch {
	case state.isReadOnly:
		return errors.New("is read-only, because it moves to another node")
	case mounts.IsPoint(s.point(uid)):
		return nil
	}

	// A loop device may have been kept from the last mount. It must not be reused if the image has changed since.
	s.releaseStaleDevice(uid)
	defer state.releaseDevice() // the new mount holds the device open by itself

	// The check comes first, because the next steps write to the file, which may be the wrong one (decision 58).
	if err := s.checkImage(uid); err != nil {
		return err
	}

	// Allocate the blocks that Trim has freed. On a sparse image, a full disk would fail the pod's writes.
	if err := s.undoTrim(uid); err != nil {
		return err
	}

	if err := s.repairVolume(uid); err != nil {
		return err
	}

	return mountImage(s.image(uid), s.point(uid))
}

// Create creates an empty volume of size bytes durably. It never replaces one.
func (s *Store) Create(uid string, label Label, size int64) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	defer s.locks.Lock(uid)()

	if _, err := os.Lstat(s.image(uid)); !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("create %s: %w", s.image(uid), cmp.Or(err, fs.ErrExist))
	}

	if err := s.SetLabel(uid, label); err != nil {
		return err
	}

	flags := append(chooseLayout(size), "-L", fileSystemName(uid))
	if err := create(s.image(uid), size, (*atomicfile.File).Commit, flags...); err != nil {
		return err
	}

	s.log.Info("volume created", "volume", label.String(), "uid", uid, "bytes", size)

	return nil
}

// checkUID refuses a UID that would lead out of its directory in a path.
func checkUID(uid string) error {
	if uid == "" || uid != filepath.Base(uid) || strings.HasPrefix(uid, ".") {
		return fmt.Errorf("invalid UID %q", uid)
	}

	return nil
}

// Resize grows the file system of a volume to its declared size, and allocates blocks that its file has lost. It
// returns the actual size, or 0 if the volume is not on this node. A file system that cannot grow while it is mounted
// grows once no pod uses it. One that is being copied grows when the copy has ended.
func (s *Store) Resize(_ context.Context, v *api.Volume) (size int64, err error) {
	uid := api.VolumeDataID(v)
	if err := checkUID(uid); err != nil {
		return 0, err
	}

	defer s.locks.Lock(uid)()

	image := s.image(uid)
	point := s.point(uid)
	want := v.Effective.Size.Bytes()

	s.releaseStaleDevice(uid)

	if err := s.checkImage(uid); err != nil {
		return 0, err
	}

	before, err := sizeOf(image, point)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}

	if err != nil {
		return 0, err
	}

	if err := s.undoTrim(uid); err != nil {
		return before, err
	}

	if want <= before || s.copyState(uid).open > 0 {
		return before, fillHoles(image)
	}

	growErr := grow(image, point, want)
	// The file system may have grown despite an error.
	size, err = sizeOf(image, point)
	if err := errors.Join(growErr, err); err != nil {
		return size, err
	}

	if size < want {
		return size, fmt.Errorf("the file system has %s after resizing, want %s", human.Size(size), human.SizeUp(want))
	}

	s.log.Info("volume resized", "ref", v.Ref(), "bytes", want)

	return size, nil
}

// Remove deletes the data of a deleted volume.
func (s *Store) Remove(_ context.Context, uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	defer s.locks.Lock(uid)()

	if s.copyState(uid).open > 0 {
		return fmt.Errorf("volume %s is still being copied", uid)
	}

	// The flags are 0, so the unmount is not lazy, and a volume that is still in use is not deleted.
	if err := errors.Join(unmountImage(s.point(uid), 0), s.removeShadow(uid)); err != nil {
		return fmt.Errorf("volume %s: %w", uid, err)
	}

	// A restore that a crash has interrupted leaves its files in a temporary image.
	if err := atomicfile.RemoveLeftovers(s.image(uid)); err != nil {
		return fmt.Errorf("volume %s: %w", uid, err)
	}

	// The label goes last, so that a crash leaves no data without its name.
	images := []string{s.image(uid), s.sealedImage(uid), s.movingImage(uid), s.receivedImage(uid)}
	for _, path := range append(images, s.trimmedMark(uid), s.labelFile(uid)) {
		if err := atomicfile.Remove(path); err != nil {
			return fmt.Errorf("volume %s: %w", uid, err)
		}
	}

	if err := statefile.RemoveUnreadable(s.labelFile(uid)); err != nil {
		return fmt.Errorf("volume %s: %w", uid, err)
	}

	return removeFile(filepath.Join(s.volumes(), uid))
}

// Mount prepares all mounts of a pod and returns their directories on the node, by
// api.Mount.Source. Those of host paths exist only after MountHostPaths. It is idempotent. The error is a PathError if
// a path in a volume is unusable.
func (s *Store) Mount(_ context.Context, p *api.Pod) (map[string]string, error) {
	if err := checkUID(p.Meta.UID); err != nil {
		return nil, err
	}

	points := map[string]string{}

	var err error

	p.Spec.EachMount(func(field, target string, m api.Mount) {
		source := m.Source(target)
		if _, done := points[source]; !done && err == nil {
			points[source], err = s.mountOne(p, field, target, m)
		}
	})

	return points, err
}

// mountOne prepares one mount of a pod, and returns its directory on the node. The field is for errors.
func (s *Store) mountOne(p *api.Pod, field, target string, m api.Mount) (string, error) {
	dir := filepath.Join(s.pods(), p.Meta.UID)
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return "", err
	}

	point := s.podPoint(p, m.Source(target))

	if m.Host != "" {
		// The mount exists if an agent was killed during a start, or if an earlier build has started the pod.
		defer s.locks.Lock(p.Meta.UID)()

		s.unmountHost(point)

		return point, nil
	}

	if m.Volume != "" {
		content, err := s.mountContent(dir, p, m.Volume)
		if err != nil {
			return "", fmt.Errorf("volume %s: %w", m.Volume, err)
		}

		if m.Path == "" {
			return content, nil
		}

		return point, mountSubdir(field, content, m, point)
	}

	// Scratch space on the disk is an image like a volume. Pods get only its content directory, without lost+found.
	isOnDisk := !api.Deref(m.InMemory)

	switch {
	case mounts.IsPoint(point) && isOnDisk:
		return findContent(point)
	case mounts.IsPoint(point):
		return point, nil
	case !isOnDisk:
		return point, mountMemory(m.Scratch.Bytes(), target, point)
	}

	image := filepath.Join(s.scratch(), p.Meta.UID, filepath.Base(point))
	if err := mountScratch(image, point, m.Scratch.Bytes()); err != nil {
		return "", fmt.Errorf("scratch space at %s: %w", target, err)
	}

	return findContent(point)
}

// podPoint returns the mount point of a pod for an api.Mount.Source.
func (s *Store) podPoint(p *api.Pod, source string) string {
	sum := sha256.Sum256([]byte(source))
	return filepath.Join(s.pods(), p.Meta.UID, hex.EncodeToString(sum[:8]))
}

// usePrefix is the name prefix of the directory that marks a volume as used by a pod. It is a
// directory, like the mount points beside it, so that it is removed only if it is empty.
const usePrefix = "volume-"

// mountScratch mounts scratch space on the disk. It replaces a file system that a power failure has damaged,
// because scratch space has no data worth a manual repair.
func mountScratch(image, point string, size int64) error {
	_, err := os.Stat(image)
	if err == nil {
		err = repair(image)
	}

	if err != nil {
		if err := create(image, size, (*atomicfile.File).CommitVolatile); err != nil {
			return err
		}
	}

	return mountImage(image, point)
}

// IsFull reports whether a directory has almost no space left: less than 1 MiB, or less
// than 1 % of a large file system (at most 64 MiB), or a tenth of a tiny one. A program
// whose write has failed usually needed more than what is left.
// A directory with less than 1 % of its inodes left is full, too. A file system without an inode limit reports 0 files.
func (s *Store) IsFull(dir string) bool {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return false
	}

	blockSize := uint64(st.Bsize)
	lacksSpace := IsAlmostFull(st.Blocks*blockSize, st.Bavail*blockSize)
	lacksInodes := st.Files > 0 && st.Ffree*100 < st.Files

	return lacksSpace || lacksInodes
}

// IsAlmostFull reports whether a file system lacks space. size and free are in bytes.
func IsAlmostFull(size, free uint64) bool {
	const minFree, maxFree = 1 << 20, 64 << 20

	return free < max(min(size/10, minFree), min(size/100, maxFree))
}

// Unmount releases the mounts of a pod and deletes its scratch space. The pod's processes
// must have ended. A pod without mounts is not an error.
func (s *Store) Unmount(_ context.Context, uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	dir := filepath.Join(s.pods(), uid)

	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	var used []string
	for _, entry := range entries {
		if volume, ok := strings.CutPrefix(entry.Name(), usePrefix); ok {
			used = append(used, volume)
		}

		// Scratch space with an image has a loop device, whose settings unmountImage resets for the next user.
		release := unmount
		if _, err := os.Stat(filepath.Join(s.scratch(), uid, entry.Name())); err == nil {
			release = unmountImage
		}

		// A lazy unmount, because a process outside the pod that uses the mount must not keep
		// the pod from being removed.
		if err := release(filepath.Join(dir, entry.Name()), unix.MNT_DETACH); err != nil {
			return err
		}
	}

	if err := removeFile(dir); err != nil {
		return err
	}

	for _, volume := range used {
		s.unmountUnused(volume)
	}

	return os.RemoveAll(filepath.Join(s.scratch(), uid))
}

// unmountUnused unmounts a volume that no pod uses. All its data is then on disk, and it can
// grow. A volume that is still busy stays mounted, which does no harm.
func (s *Store) unmountUnused(uid string) {
	defer s.locks.Lock(uid)()

	if s.isUsedByPod(uid) || s.copyState(uid).open > 0 {
		return
	}

	if err := s.unmountKeepingMarks(uid); err != nil {
		s.log.Debug("unused volume not unmounted", "uid", uid, "error", err)
	}
}

// isUsedByPod reports whether a pod uses a volume.
func (s *Store) isUsedByPod(uid string) bool {
	useDirs, _ := filepath.Glob(filepath.Join(s.pods(), "*", usePrefix+uid))
	return len(useDirs) > 0
}

// List returns the UIDs of the pods that have mounts or scratch space.
func (s *Store) List(context.Context) ([]string, error) {
	var uids []string
	for _, dir := range []string{s.pods(), s.scratch()} {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}

		for _, entry := range entries {
			uids = append(uids, entry.Name())
		}
	}

	return uids, nil
}
