package workload

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ContentGrace is how long a rollout or run waits for a config or secret that does not exist. The
// same terraform apply may be about to create it.
const ContentGrace = 10 * time.Second

// NewResolver returns a function that finds the versions of configs and secrets for the pods of a
// template, see api.ContentSource.
func NewResolver(
	snap *reconcile.Snapshot, namespace string, used []map[string]string,
) func(api.PodTemplate) api.ResolvedContents {
	return api.ContentSource{
		Namespace: namespace,
		Used:      used,
		Find:      snap.Find,
		ListVersions: func(of string) []*api.Content {
			return reconcile.By(snap, api.Contents, "of", namespace, of)
		},
	}.Resolve
}
