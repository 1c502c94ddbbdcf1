//go:build linux

package access

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream/streamtest"
)

// BenchmarkChange measures one change from the bytes of its watch event until the kernel has it.
// The cluster has 10,000 pods of 1,000 apps on 100 nodes, and every app has both lists.
func BenchmarkChange(b *testing.B) {
	address := func(node, n int) string { return fmt.Sprintf("10.244.%d.%d", node, n+1) }
	for name, change := range map[string]func(s *api.AccessGroupSpec, i int){
		"pod-replaced": func(s *api.AccessGroupSpec, i int) { s.Addresses[1] = address(1, 100+i%100) },
		"local-pod-starts-or-ends": func(s *api.AccessGroupSpec, i int) {
			s.Addresses = s.Addresses[:10]
			if i%2 == 0 {
				s.Addresses = append(s.Addresses, address(0, 100+i%100))
			}
		},
		"rule": func(s *api.AccessGroupSpec, i int) { s.Access.From[0] = fmt.Sprint("app", 5+i%20) },
	} {
		b.Run(name, func(b *testing.B) {
			specs := make([]api.AccessGroupSpec, 1000)
			for i := range specs {
				app := func(offset int) string { return fmt.Sprint("app", (i+offset)%50) }

				specs[i].Of = api.Apps.Ref(fmt.Sprint("team", i/50), app(0))
				specs[i].Access = &api.Access{
					From: []string{app(1), app(2) + ":80", "monitoring/*"},
					To:   []string{app(49), app(48), "10.99.0.0/16:443"},
				}
				for pod := 10 * i; pod < 10*i+10; pod++ {
					specs[i].Addresses = append(specs[i].Addresses, address(pod%100, pod/100))
				}
			}

			groups := snapshotOf(specs...).Objects
			put := followGroups(b, groups)
			var times []time.Duration
			for b.Loop() {
				change(&groups[0].Spec, len(times))
				times = append(times, put(groups[0]))
			}

			slices.Sort(times)
			b.ReportMetric(float64(times[len(times)/2].Microseconds()), "median-µs")
		})
	}
}

// followGroups connects a firewall and its mirror to a server with the groups. put sends a change,
// and returns the time until it was programmed.
func followGroups(b *testing.B, groups []*api.AccessGroup) (put func(*api.AccessGroup) time.Duration) {
	cfg := newConfig(b, "w1", netip.MustParsePrefix("10.244.0.0/24"))
	var f *Firewall
	var err error
	networktest.New(b, 1)[0].Do(func() { f, err = Open(cfg) })
	must(b, err)
	programmed := make(chan error, 1)
	server, objects := streamtest.New()
	m := mirror.Open[*api.AccessGroup](objects, nodestream.AccessGroups, b.TempDir(), cfg.Log)
	m.Subscribe(func(s mirror.Snapshot[*api.AccessGroup]) { f.SetGroups(s); programmed <- f.Failure() })
	must(b, <-programmed) // the saved copy
	var wg sync.WaitGroup
	wg.Go(func() { _ = m.Run(b.Context()) })
	wg.Go(func() { _ = f.Run(b.Context()) })
	wg.Go(func() { _ = objects.Run(b.Context()) })
	b.Cleanup(func() { wg.Wait(); f.Close() })

	var list []string
	for _, g := range groups {
		list = append(list, streamtest.Encode(nodestream.AccessGroups, api.EventPut, g))
	}

	server.Send(append(list, streamtest.Bookmark(1))...)
	must(b, <-programmed) // the list

	revision := 1

	return func(g *api.AccessGroup) time.Duration {
		line := streamtest.Encode(nodestream.AccessGroups, api.EventPut, g)
		revision++
		startedAt := time.Now()

		server.Send(line, streamtest.Bookmark(revision))
		must(b, <-programmed)

		return time.Since(startedAt)
	}
}
