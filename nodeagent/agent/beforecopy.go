package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	beforeCopyTimeout = 30 * time.Minute
	maxFirstStart     = 5 * time.Minute // after which a pod that has never been ready no longer counts as starting
)

// IsWriterStarting reports whether a new pod of an app writes to a volume, and has not been ready yet. A database is
// then still creating its files.
func (a *Agent) IsWriterStarting(ctx context.Context, v *api.Volume) bool {
	pods, _ := a.listPodsOfVolume(ctx, v) // a backup must not depend on the servers

	return slices.ContainsFunc(pods, func(p *api.Pod) bool {
		isNew := clock.Since(p.Meta.CreatedAt, api.Now()) < maxFirstStart
		isStarting := p.Status.ReadyAt.IsZero() && p.Status.Fatal == nil && isNew

		return isStarting && p.Spec.App != "" && findWritingContainer(p, v.Meta.Name) != ""
	})
}

// RunBeforeCopy runs before_copy of a volume in a ready pod that writes to it. It does nothing without such a pod:
// the data of an app that is down must be copied, too.
func (a *Agent) RunBeforeCopy(ctx context.Context, v *api.Volume) error {
	command := v.Effective.BeforeCopy
	if len(command) == 0 {
		return nil
	}

	pods, err := a.listPodsOfVolume(ctx, v)
	if err != nil {
		return fmt.Errorf("find the pod for before_copy: %w", err)
	}

	for _, p := range pods {
		view, _, _ := a.pods.View(p.Meta.UID)
		run := view.Containers[findWritingContainer(p, v.Meta.Name)]

		// The pod of a one-off command is ready, but lacks the server that the hook talks to.
		if !run.Running || !p.Status.Ready || p.Spec.OneOff != nil {
			continue
		}

		if err := a.pods.Exec(ctx, p, run.ID, command, beforeCopyTimeout); err != nil {
			return fmt.Errorf("before_copy failed in pod %s: %w", p.Meta.Name, err)
		}

		break
	}

	return nil
}

// listPodsOfVolume asks a server for the node's pods that mount a volume, and have neither ended nor been deleted.
func (a *Agent) listPodsOfVolume(ctx context.Context, v *api.Volume) ([]*api.Pod, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	pods, _, err := client.Of(a.cfg.Client, api.Pods).List(ctx, v.Meta.Namespace, client.By("node", a.cfg.Name))

	return slices.DeleteFunc(pods, func(p *api.Pod) bool {
		isUser := slices.Contains(p.Spec.VolumeNames(0), v.Meta.Name)
		return !isUser || p.Status.Phase.HasEnded() || p.Meta.IsDeleting()
	}), err
}

// findWritingContainer returns the main container or the first sidecar that can write to a volume, or "".
func findWritingContainer(p *api.Pod, volume string) string {
	containers := p.Spec.All()

	for _, name := range append([]string{api.MainContainer}, slices.Sorted(maps.Keys(p.Spec.Sidecars))...) {
		for _, m := range containers[name].Mounts {
			if m.Volume == volume && !api.Deref(m.ReadOnly) {
				return name
			}
		}
	}

	return ""
}
