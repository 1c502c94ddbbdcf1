package apiserver

import (
	"context"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// podsPerTxn keeps the transactions of keepPods below the limits of the store.
const podsPerTxn = 10

// keepPods replaces the pods that a restored store has for the apps of Config.KeptPods. It runs before
// nodes and controllers can read, and can be repeated.
//
// Kept pods still run, and may be newer than the snapshot. Agents would stop those that the store lacks, all at once.
// With them in the store, a rolling update replaces them instead.
func (s *Server) keepPods(ctx context.Context) error {
	if len(s.cfg.KeptPods) == 0 {
		return nil
	}

	apps := map[api.Ref]bool{}
	isKept := map[string]bool{}

	var ops []store.Op

	for _, kept := range s.cfg.KeptPods {
		pod := *kept
		pod.Meta.Revision = 0 // the store keeps the revision outside of the value

		key := state.Pods.Key(pod.Meta.Namespace, pod.Meta.Name)
		isKept[key] = true
		apps[api.Apps.Ref(pod.Meta.Namespace, pod.Spec.App)] = true
		ops = append(ops, store.Put(key, state.Marshal(pod)))
	}

	restored, err := s.store.List(ctx, store.Range{Prefix: state.Pods.Prefix("")})
	if err != nil {
		return fmt.Errorf("list the restored pods: %w", err)
	}

	for _, e := range restored.Entries {
		pod, err := state.Decode(e)
		if err != nil {
			return err
		}

		if apps[api.Apps.Ref(pod.Meta.Namespace, pod.Indexed("app"))] && !isKept[e.Key] {
			ops = append(ops, store.Delete(e.Key))
		}
	}

	for part := range slices.Chunk(ops, podsPerTxn) {
		if _, err := s.store.Commit(ctx, store.Txn{Then: part}); err != nil {
			return fmt.Errorf("keep the running pods: %w", err)
		}
	}

	return nil
}
