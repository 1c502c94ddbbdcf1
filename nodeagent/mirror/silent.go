package mirror

import (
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

const (
	// maxProbes is how many nodes are probed at once. Each takes threads, and all nodes lose the servers together.
	maxProbes     = 64
	probeInterval = 2 * time.Second
)

// Avoidance configures which sinks of Services avoid the pods of silent nodes.
type Avoidance struct {
	// Probe reports for each node whether it is silent. After an error, the result is no evidence.
	Probe func(ctx context.Context, nodes []string) (isSilent map[string]bool, err error)
	// Sinks are those sinks that cannot notice a silent node by themselves. They get a put without a revision for each
	// slice that changes.
	Sinks []ServiceSink
	// Path is a file for the silent nodes that a reboot removes, like the rules of the proxy. Without it, the next
	// agent would not know which pods those rules lack.
	Path string
}

// probeNodes keeps s.silent up to date until ctx ends.
func (s *Services) probeNodes(ctx context.Context) {
	var pending []string // the rest of the current round

	for wait.Sleep(ctx, probeInterval) == nil {
		if len(pending) == 0 {
			pending = s.startRound()
		}

		nodes := pending[:min(len(pending), maxProbes)]
		pending = pending[len(nodes):]

		if len(nodes) == 0 {
			continue
		}

		if isSilent, err := s.Avoidance.Probe(ctx, nodes); err == nil {
			s.recordProbes(isSilent)
		} else if ctx.Err() == nil {
			s.log.Warn("peer probe failed", "error", err)
		}
	}
}

// startRound returns the nodes to probe. With a server these are only the silent ones: a server that has just started
// needs some time to find them dead. Silent nodes without endpoints are forgotten.
func (s *Services) startRound() []string {
	s.passing.Lock()
	defer s.passing.Unlock()

	hasServer := s.hasServer()
	if hasServer && len(s.silent) == 0 {
		return nil
	}

	nodes := map[string]bool{}

	for _, entry := range s.current {
		for _, e := range api.Deref(entry.Endpoints).Spec.Addresses {
			if !hasServer || s.silent[e.Node] {
				nodes[e.Node] = true
			}
		}
	}

	silent := maps.Clone(s.silent)
	maps.DeleteFunc(silent, func(node string, _ bool) bool { return !nodes[node] })
	s.setSilent(silent)

	return slices.Sorted(maps.Keys(nodes))
}

func (s *Services) recordProbes(isSilent map[string]bool) {
	s.passing.Lock()
	defer s.passing.Unlock()

	silent := map[string]bool{}
	maps.Copy(silent, s.silent)
	maps.Copy(silent, isSilent)
	maps.DeleteFunc(silent, func(_ string, isSilent bool) bool { return !isSilent })
	s.setSilent(silent)
}

// setSilent replaces the silent nodes. The caller holds s.passing.
func (s *Services) setSilent(silent map[string]bool) {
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

	changed := map[string]*api.Endpoints{}

	for key := range previous {
		if slice := s.current[key].Endpoints; slice != nil {
			changed[key] = slice
		}
	}

	maps.Copy(changed, s.avoided)

	for _, slice := range changed {
		for _, sink := range s.Avoidance.Sinks {
			sink.Endpoints(api.WatchEvent[*api.Endpoints]{Type: api.EventPut, Object: slice})
		}
	}
}

// avoidSilent returns new versions of the slices that have a pod on a silent node, by their keys in all. A pod stays if
// no other one can take its connections.
func avoidSilent(all map[string]savedService, silent map[string]bool) map[string]*api.Endpoints {
	if len(silent) == 0 {
		return nil
	}

	// A target is a port of a service or an app. Without a port, it stands for all_ports and for the DNS name.
	type target struct{ namespace, service, app, port string }

	listTargets := func(slice *api.Endpoints, e api.Endpoint) (targets []target) {
		for _, port := range slices.AppendSeq([]string{""}, maps.Keys(e.Ports)) {
			targets = append(targets, target{slice.Meta.Namespace, slice.Spec.Service, slice.Spec.App, port})
		}

		return targets
	}

	isServed := map[target]bool{}

	for _, entry := range all {
		spec := api.Deref(entry.Endpoints).Spec
		for _, e := range spec.Addresses {
			takesConnections := !e.Draining || (e.Fallback && spec.Service != "")
			if takesConnections && !silent[e.Node] {
				for _, t := range listTargets(entry.Endpoints, e) {
					isServed[t] = true
				}
			}
		}
	}

	isUnserved := func(t target) bool { return !isServed[t] }
	avoided := map[string]*api.Endpoints{}

	for key, entry := range all {
		slice := api.Deref(entry.Endpoints)
		isAvoided := func(e api.Endpoint) bool {
			return silent[e.Node] && !slices.ContainsFunc(listTargets(&slice, e), isUnserved)
		}

		// Only servers choose the primary. A node that guessed could send writes to a former one.
		service := all[nodestream.Services.Name+"/"+slice.Meta.Namespace+"/"+slice.Spec.Service].Service
		hasPrimary := api.Deref(service).Effective.Pods == api.PodsPrimary

		if hasPrimary || !slices.ContainsFunc(slice.Spec.Addresses, isAvoided) {
			continue
		}

		var kept []api.Endpoint

		for _, e := range slice.Spec.Addresses {
			switch {
			case !isAvoided(e):
				kept = append(kept, e)
			case slice.Spec.App != "":
				// It only counts as not ready. Members of a database find each other through the names of ordinals and
				// publish_not_ready, and one that saw no others could found a second cluster.
				e.Fallback = e.Fallback || !e.Draining
				e.Draining = true
				kept = append(kept, e)
			}
		}

		slice.Spec.Addresses = kept
		avoided[key] = &slice
	}

	return avoided
}
