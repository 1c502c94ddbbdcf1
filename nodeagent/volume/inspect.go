//go:build linux

package volume

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// ListVolumes returns the IDs under which the node has data of volumes, in order.
func (s *Store) ListVolumes() (uids []string, err error) {
	entries, err := os.ReadDir(s.volumes())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	for _, entry := range entries {
		// Unlike IsDir, this includes a symbolic link to a volume's directory, which the store follows.
		if checkUID(entry.Name()) == nil && !entry.Type().IsRegular() {
			uids = append(uids, entry.Name())
		}
	}

	return uids, err
}

// Inspect returns the state of a volume. A volume that does not exist is not an error.
func (s *Store) Inspect(uid string) (State, error) {
	if err := checkUID(uid); err != nil {
		return State{}, err
	}

	defer s.locks.Lock(uid)()

	image := s.image(uid)
	point := s.point(uid)

	// IsMounted tells callers that pods may be using the volume. A copy in progress also keeps the volume mounted, so
	// that mount must not count.
	isOnlyCopied := s.copyState(uid).open > 0 && !s.isUsedByPod(uid)
	st := State{Label: s.readLabel(uid), Path: image, IsMounted: mounts.IsPoint(point) && !isOnlyCopied}

	file, err := os.Stat(image)
	if errors.Is(err, fs.ErrNotExist) {
		// The source of a move may still have the data in a sealed file, which no pod can use.
		s.inspectMove(uid, &st)
		return st, nil
	}

	if err != nil {
		return st, err
	}

	st.Exists = true

	super, err := readCurrentSuperblock(image, point)
	if err == nil {
		st.Size = super.size(file.Size())
	}

	stored, _ := s.failedRepairs.Load(uid)
	failed, _ := stored.(failedRepair)

	refusal := s.checkImage(uid)

	switch {
	case refusal != nil:
		st.Damage = refusal.Error()
	// The last repair has failed, and nobody has changed the image since.
	case failed.modified.Equal(file.ModTime()):
		st.Damage = failed.message
	case err != nil:
		st.Damage = (&damageError{image: image, cause: err}).Error()
	case super.hasErrors:
		st.Damage = "the file system has errors; it is checked when its pods have stopped and one starts again"
		st.IsBroken = st.IsMounted
	}

	var usage unix.Statfs_t
	if !st.IsMounted || unix.Statfs(point, &usage) != nil {
		usage = super.usage
	}

	st.SpacePercent = percentUsed(usage.Bavail, usage.Blocks)
	st.InodesPercent = percentUsed(usage.Ffree, usage.Files)

	return st, nil
}

// fileSystemName returns the name of the file system of a volume. It is a hash, because ext4 has 16 bytes for it.
func fileSystemName(uid string) string {
	sum := sha256.Sum256([]byte(uid))

	return hex.EncodeToString(sum[:8])
}

// checkImage returns an error with the remedies if the image file of a volume is truncated, or belongs to another
// volume. The Label cannot show this, because it is a separate file that stays when the image is replaced. A file
// system without a name belongs to any volume. An image that cannot be read passes, because each use of it fails.
func (s *Store) checkImage(uid string) error {
	image := s.image(uid)
	name := fileSystemName(uid)

	file, statErr := os.Stat(image)
	super, readErr := readCurrentSuperblock(image, s.point(uid))
	isReadable := statErr == nil && readErr == nil
	size := super.blocks * super.blockSize

	switch {
	case isReadable && super.name != "" && super.name != name:
		return fmt.Errorf("%[1]s has the data of another volume: bring back the right file, "+
			"or accept this one on the node with e2label %[1]s %[2]s", image, name)
	case isReadable && file.Size() < size: // growing it would put zeros in place of the missing data
		return fmt.Errorf("%[1]s is truncated to %[2]d of %[3]d bytes: bring back the whole file, "+
			"or accept the loss on the node with truncate -s %[3]d %[1]s && e2fsck -fy %[1]s", image, file.Size(), size)
	}

	return nil
}

// percentUsed returns 0, which means unknown, only for a total of 0.
func percentUsed(free, total uint64) int {
	return int(max(min(total, 1), (total-min(free, total))*100/max(total, 1)))
}

// failedRepair is the result of e2fsck for an image. It is valid until somebody changes the file.
type failedRepair struct {
	message  string
	modified time.Time
}

// repairVolume checks the file system of a volume, and remembers a failure for Inspect.
func (s *Store) repairVolume(uid string) error {
	s.failedRepairs.Delete(uid)

	err := repair(s.image(uid))
	if _, isDamaged := errors.AsType[*damageError](err); !isDamaged {
		return err
	}

	if file, statErr := os.Stat(s.image(uid)); statErr == nil {
		s.failedRepairs.Store(uid, failedRepair{message: err.Error(), modified: file.ModTime()})
	}

	return err
}
