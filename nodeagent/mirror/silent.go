package mirror

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Only servers take the pods of a dead node out of the endpoints. So a node without a server probes the nodes that have
// endpoints, and avoids those that are silent. A wrong guess only shifts load (decision 35).

// Each probe takes threads, and all nodes lose the servers together. So a round pauses after maxProbes nodes.
const (
	maxProbes     = 64
	probePause    = time.Second
	probeInterval = time.Second // between rounds
)

// Avoidance configures which sinks of Services avoid the pods of silent nodes.
type Avoidance struct {
	// Probe returns the set of those nodes that are silent. After an error, the result is no evidence.
	Probe func(ctx context.Context, nodes []string) (map[string]bool, error)
	// Sinks are those sinks that cannot notice a silent node by themselves. They get a put without a revision for each
	// slice that changes.
	Sinks []ServiceSink
	// Path is a file for the silent nodes that a reboot removes, like the rules of the proxy. Without it, the next
	// agent would not know which pods those rules lack.
	Path string
}

// probeNodes keeps s.silent up to date until ctx ends.
func (s *Services) probeNodes(ctx context.Context) {
	for wait.Sleep(ctx, probeInterval) == nil {
		if silent, err := s.probeRound(ctx); err == nil {
			s.setSilent(silent)
		} else if ctx.Err() == nil {
			s.log.Warn("peer probe failed", "error", err)
		}
	}
}

// probeRound returns the silent nodes. With a server it probes only those that were silent, because a server that has
// just started needs some time to find them dead.
func (s *Services) probeRound(ctx context.Context) (map[string]bool, error) {
	silent := map[string]bool{}

	hasServer := s.hasServer()
	if hasServer && len(s.silent) == 0 {
		return silent, nil
	}

	nodes := map[string]bool{}

	for _, entry := range s.copyCurrent() {
		for _, e := range api.Deref(entry.Endpoints).Spec.Addresses {
			if !hasServer || s.silent[e.Node] {
				nodes[e.Node] = true
			}
		}
	}

	for some := range slices.Chunk(slices.Collect(maps.Keys(nodes)), maxProbes) {
		found, err := s.Avoidance.Probe(ctx, some)
		if err != nil {
			return nil, err
		}

		maps.Copy(silent, found)
		_ = wait.Sleep(ctx, probePause) // the next probe reports that ctx has ended
	}

	return silent, nil
}

func (s *Services) setSilent(silent map[string]bool) {
	s.passing.Lock()
	defer s.passing.Unlock()

	if maps.Equal(silent, s.silent) {
		return
	}

	s.log.Warn("silent nodes changed; services avoid their pods", "nodes", slices.Sorted(maps.Keys(silent)))

	if err := statefile.Write(s.Avoidance.Path, silent); err != nil {
		s.log.Warn("silent nodes not saved", "error", err)
	}

	s.silent = silent
	s.passAvoided()
}

// passAvoided sends the slices without the pods of silent nodes, and restores those that no longer lose any. The caller
// holds s.passing.
func (s *Services) passAvoided() {
	previous := s.avoided
	s.avoided = avoidSilent(s.current, s.silent)

	for _, key := range slices.AppendSeq(slices.Collect(maps.Keys(s.avoided)), maps.Keys(previous)) {
		if slice := cmp.Or(s.avoided[key], s.current[key].Endpoints); slice != nil {
			for _, sink := range s.Avoidance.Sinks {
				sink.Endpoints(api.WatchEvent[*api.Endpoints]{Type: api.EventPut, Object: slice})
			}
		}
	}
}

// avoidSilent returns new versions of the slices that have a pod on a silent node, by their keys in all. A pod stays if
// no other one can take its connections.
func avoidSilent(all map[string]savedService, silent map[string]bool) map[string]*api.Endpoints {
	if len(silent) == 0 {
		return nil
	}

	type owner struct{ namespace, service, app string }

	ownerOf := func(s api.Endpoints) owner { return owner{s.Meta.Namespace, s.Spec.Service, s.Spec.App} }
	isSilent := func(e api.Endpoint) bool { return silent[e.Node] }
	hasOtherPod := map[owner]bool{}

	for _, entry := range all {
		slice := api.Deref(entry.Endpoints)
		for _, e := range slice.Spec.Addresses {
			takesConnections := !e.Draining || (e.Fallback && slice.Spec.Service != "")
			if takesConnections && !isSilent(e) {
				hasOtherPod[ownerOf(slice)] = true
			}
		}
	}

	avoided := map[string]*api.Endpoints{}

	for key, entry := range all {
		slice := api.Deref(entry.Endpoints)
		if !hasOtherPod[ownerOf(slice)] || !slices.ContainsFunc(slice.Spec.Addresses, isSilent) {
			continue
		}

		// Only servers choose the primary. A node that guessed could send writes to a former one.
		service := all[nodestream.Services.Name+"/"+slice.Meta.Namespace+"/"+slice.Spec.Service].Service
		if api.Deref(service).Effective.Pods == api.PodsPrimary {
			continue
		}

		pods := slices.Clone(slice.Spec.Addresses)
		if slice.Spec.Service != "" {
			pods = slices.DeleteFunc(pods, isSilent) // a draining pod would keep its UDP flows
		}

		// In an app, the pod only counts as not ready. Members of a database find each other through the names of
		// ordinals and publish_not_ready, and one that saw no others could found a second cluster.
		for i, e := range pods {
			if isSilent(e) && !e.Draining {
				pods[i].Draining, pods[i].Fallback = true, true
			}
		}

		slice.Spec.Addresses = pods
		avoided[key] = &slice
	}

	return avoided
}
