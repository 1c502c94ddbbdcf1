package store

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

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

var _ SpaceManager = (*Etcd)(nil)

// Space implements SpaceManager. It includes writes that are not in the file yet, which
// grows in large steps. It does not use the client's Status, which panics in a member that
// does not belong to a cluster.
func (s *Etcd) Space(context.Context) (Space, error) {
	member := s.member.Server
	select {
	case <-member.StoppingNotify():
		return Space{}, wrap("read the disk usage of the store", rpctypes.ErrStopped)
	default:
	}

	file := member.Backend()
	// ForceCommit writes to the disk even if nothing has changed.
	if revision := member.KV().Rev(); s.measured.Swap(revision) != revision {
		file.ForceCommit()
	}

	return Space{Size: file.Size(), InUse: file.SizeInUse(), Quota: member.Config().QuotaBackendBytes}, nil
}

// Defragment implements SpaceManager.
func (s *Etcd) Defragment(ctx context.Context) error {
	_, err := s.watch.Defragment(ctx, "unix://"+s.socket) // etcd 3.7 panics when called in process
	return wrap("defragment", err)
}

// DisarmAlarms implements SpaceManager.
func (s *Etcd) DisarmAlarms(ctx context.Context) error {
	alarms, err := s.kv.AlarmList(ctx)
	if err != nil {
		return wrap("list alarms", err)
	}

	for _, a := range alarms.Alarms {
		if _, err := s.kv.AlarmDisarm(ctx, (*clientv3.AlarmMember)(a)); err != nil {
			return fmt.Errorf("disarm alarm: %w", err)
		}
	}

	return nil
}
