package store

import "context"

// Space is the disk usage of a member's store in bytes.
type Space struct {
	Size  int64 // size of the database file
	InUse int64 // used by data; the rest of the file is reused
	Quota int64 // limit at which the store rejects all writes except deletes
}

// SpaceManager is implemented by stores with limited space.
type SpaceManager interface {
	Space(ctx context.Context) (Space, error)
	// Defragment shrinks the file. This member does not respond until it is finished.
	Defragment(ctx context.Context) error
	// DisarmAlarms makes the store accept writes again after it was full.
	DisarmAlarms(ctx context.Context) error
}
