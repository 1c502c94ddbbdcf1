package etcd

import (
	"errors"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

func TestOnlyMemberRefusesWritesOnFullDisk(t *testing.T) {
	markSlow(t)

	conf := etcdConfig(t, t.TempDir())
	conf.NoSync = true
	s := openEtcdWith(t, conf)

	for _, c := range []struct {
		name string
		disk diskspace.Usage
		want error
	}{
		{"no blocks", diskspace.Usage{Size: 50 << 30, Free: 70 << 20}, store.ErrDiskFull},
		{"no inodes", diskspace.Usage{Size: 50 << 30, Free: 9 << 30, Files: 1 << 20, FreeFiles: 3}, store.ErrDiskFull},
		{"space again", diskspace.Usage{Size: 50 << 30, Free: 200 << 20}, nil},
	} {
		s.readDisk = func() (diskspace.Usage, error) { return c.disk, nil }

		_, err := s.Commit(t.Context(), store.Txn{Then: []store.Op{{Key: "/a", Value: []byte("b")}}})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}

		if _, err := s.Revision(t.Context()); err != nil {
			t.Errorf("%s: a read failed: %v", c.name, err)
		}
	}
}
