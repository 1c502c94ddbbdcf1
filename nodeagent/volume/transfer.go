package volume

import (
	"context"
	"time"
)

// Destination is the file to which a move copies a volume. Offsets and lengths are in bytes, and cover whole chunks.
type Destination interface {
	// Hashes returns the hashes of the chunks in a range, one after another.
	Hashes(ctx context.Context, offset, length int64) ([]byte, error)
	// Write writes at most MaxWrite bytes. It must not keep data.
	Write(ctx context.Context, offset int64, data []byte) error
	// Sync makes all writes durable.
	Sync(ctx context.Context) error
}

// MaxWrite is the most bytes of one Write.
const MaxWrite = 4 << 20

// Incoming is the file that receives a volume on the target of a move. It is not safe for concurrent use.
type Incoming interface {
	Destination
	// Finish checks the file, and marks it as complete durably. It returns the digest of its content. Hashes or
	// Write must have covered each chunk.
	Finish(ctx context.Context) (digest string, err error)
	Close()
}

// Outgoing is the copy of a volume on the source of a move. It is not safe for concurrent use.
type Outgoing interface {
	// Size returns the size that the Destination must have.
	Size() int64
	// IsTracked reports whether rounds copy only what has changed. Otherwise each one compares everything.
	IsTracked() bool
	// Round copies what has changed while pods use the volume, and returns how long that took.
	Round(ctx context.Context) (time.Duration, error)
	// Scrub compares everything while pods use the volume. Seal fails if it has found untracked changes.
	Scrub(ctx context.Context) error
	// Seal waits until no pod mounts the volume, and copies the rest. If it succeeds, the volume is sealed
	// durably: nothing can mount it before Unseal.
	Seal(ctx context.Context) error
	Close()
}
