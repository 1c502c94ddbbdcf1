package hollow

import (
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"strconv"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// This file simulates the move of a volume to another node. The source copies the volume in rounds while pods use it.
// Once no pod mounts it, the source seals it against new mounts and copies the rest. On the target, the copy goes from
// Moving to Received to Usable. The only content of a simulated volume is its number of writes.

// Place is the stage of a move that a volume is in. On a real disk, the name of the volume's file shows it.
type Place int

const (
	Usable   Place = iota // pods can mount it
	Sealed                // the source of a move
	Moving                // a part of a copy
	Received              // a complete copy
)

// SetDisk sets the size of the disk in bytes, of which 0 is unknown, and how long a round of a move takes.
func (s *Storage) SetDisk(size int64, roundTime time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.size = size
	s.roundTime = roundTime
}

// Write adds a write to each volume that a pod mounts, and returns these volumes.
func (s *Storage) Write() (written []Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, v := range s.volumes {
		if s.isMounted(id) {
			v.Writes++
			s.volumes[id] = v
			written = append(written, v)
		}
	}

	return written
}

// Trim does nothing, because a simulated volume counts as full.
func (s *Storage) Trim(context.Context, string) error { return nil }

// FreeSpace returns the bytes that further volumes can take.
func (s *Storage) FreeSpace() (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.size == 0 {
		return 0, errors.ErrUnsupported
	}

	free := s.size
	for _, v := range s.volumes {
		free -= v.Size
	}

	return max(free, 0), nil
}

// change applies a function to a volume under s.mu, and returns the result. A volume in another place counts as
// missing.
func (s *Storage) change(id string, place Place, change func(*Volume) error) (Volume, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	v, exists := s.volumes[id]
	if !exists || v.Place != place {
		return v, fs.ErrNotExist
	}

	err := change(&v)
	if err == nil {
		s.volumes[id] = v
	}

	return v, err
}

// read returns a volume if it is in that place. A rename to the same place changes nothing.
func (s *Storage) read(id string, place Place) (Volume, error) { return s.rename(id, place, place) }

func (s *Storage) rename(id string, from, to Place) (Volume, error) {
	return s.change(id, from, func(v *Volume) error {
		v.Place = to
		return nil
	})
}

func digestOf(v Volume) string { return strconv.FormatInt(v.Writes, 10) }

// DigestSealed returns the digest of a sealed volume.
func (s *Storage) DigestSealed(ctx context.Context, id string) (string, error) {
	if err := s.spendRound(ctx); err != nil {
		return "", err
	}

	v, err := s.read(id, Sealed)

	return digestOf(v), err
}

// Unseal makes a sealed volume usable again.
func (s *Storage) Unseal(id string) error {
	_, err := s.rename(id, Sealed, Usable)
	return err
}

// Arrive makes a complete copy usable.
func (s *Storage) Arrive(id string) error {
	_, _ = s.rename(id, Received, Usable) // there may be none
	return nil
}

func (s *Storage) spendRound(ctx context.Context) error {
	s.mu.Lock()
	roundTime := s.roundTime
	s.mu.Unlock()

	return wait.Sleep(ctx, roundTime)
}

// OpenOutgoing starts the copy of a volume. Its content is its number of writes.
func (s *Storage) OpenOutgoing(id string, to volume.Destination, _ func(done, total int64)) (volume.Outgoing, error) {
	v, err := s.read(id, Usable)
	return outgoing{storage: s, id: id, size: v.Size, to: to}, err
}

type outgoing struct {
	storage *Storage
	id      string
	size    int64
	to      volume.Destination
}

func (o outgoing) Size() int64     { return o.size }
func (o outgoing) IsTracked() bool { return true }
func (o outgoing) Close()          {}

func (o outgoing) Scrub(ctx context.Context) error { return o.send(ctx, Usable) }

func (o outgoing) Round(ctx context.Context) (time.Duration, error) {
	startedAt := time.Now()
	err := o.send(ctx, Usable)

	return time.Since(startedAt), err
}

func (o outgoing) Seal(ctx context.Context) error {
	_, err := o.storage.change(o.id, Usable, func(v *Volume) error {
		if o.storage.isMounted(o.id) {
			return errors.New("a pod still mounts the volume")
		}

		v.Place = Sealed

		return nil
	})
	if err != nil {
		return err
	}

	return o.send(ctx, Sealed)
}

func (o outgoing) send(ctx context.Context, place Place) error {
	v, err := o.storage.read(o.id, place)
	if err != nil {
		return err
	}

	if err := o.to.Write(ctx, 0, binary.BigEndian.AppendUint64(nil, uint64(v.Writes))); err != nil {
		return err
	}

	return errors.Join(o.storage.spendRound(ctx), o.to.Sync(ctx))
}

// OpenIncoming creates the volume that receives a copy.
func (s *Storage) OpenIncoming(id string, label volume.Label, size int64) (volume.Incoming, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The copy of an earlier attempt may be replaced. A usable or sealed volume may have the only current data.
	if v, exists := s.volumes[id]; exists && !v.isIncoming() {
		return nil, fs.ErrExist
	}

	if s.broken != nil {
		return nil, s.broken
	}

	s.volumes[id] = Volume{Label: label, Size: size, IsUsed: true, Place: Moving}

	return incoming{storage: s, id: id}, nil
}

func (v Volume) isIncoming() bool { return v.Place == Moving || v.Place == Received }

type incoming struct {
	storage *Storage
	id      string
}

func (incoming) Hashes(context.Context, int64, int64) ([]byte, error) { return nil, nil }
func (incoming) Sync(context.Context) error                           { return nil }
func (incoming) Close()                                               {}

func (in incoming) Write(_ context.Context, _ int64, data []byte) error {
	_, err := in.storage.change(in.id, Moving, func(v *Volume) error {
		_, err := binary.Decode(data, binary.BigEndian, &v.Writes)
		return err
	})

	return err
}

func (in incoming) Finish(context.Context) (string, error) {
	v, err := in.storage.rename(in.id, Moving, Received)
	if err != nil {
		return "", err
	}

	return digestOf(v), nil
}
