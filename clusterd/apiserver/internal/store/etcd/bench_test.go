package etcd

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// BenchmarkBareBinds measures the upper limit for the scheduler: etcd without an API
// server. Each transaction has 100 objects of a pod's size with a compare, and must be on
// disk before the next one.
func BenchmarkBareBinds(b *testing.B) {
	const pods, batch = 10_000, 100

	s := openEtcd(b, b.TempDir())
	value := make([]byte, 1200)
	revision := make([]int64, pods)
	b.ReportAllocs()

	n := 0
	for b.Loop() {
		from := n % pods
		var t store.Txn
		for i := from; i < from+batch; i++ {
			key := fmt.Sprintf("/pods/%05d", i)
			t.If = append(t.If, store.Compare{Key: key, Revision: revision[i]})
			t.Then = append(t.Then, store.Put(key, value))
		}

		at, err := s.Commit(b.Context(), t)
		if err != nil {
			b.Fatal(err)
		}

		for i := from; i < from+batch; i++ {
			revision[i] = at
		}

		n += batch
	}

	b.ReportMetric(float64(n)/b.Elapsed().Seconds(), "binds/s")
}
