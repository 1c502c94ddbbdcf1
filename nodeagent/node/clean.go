//go:build linux

package node

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
)

// CleanRuntime removes the containers and images of a stopped node from a runtime of the machine. They would outlast
// the node's directories, and may have secrets.
func CleanRuntime(ctx context.Context, cfg Config, log hclog.Logger) error {
	if cfg.Runtime.Kind == choice.CRI {
		return cleanCRI(ctx, cfg, log)
	}

	r, err := containerd.Open(cfg.newContainerdConfig(log))
	if err != nil {
		return err
	}
	defer r.Close()

	if err := removePods(ctx, r); err != nil {
		return err
	}

	images, err := r.Images(ctx)
	if err != nil {
		return err
	}

	for _, image := range images {
		if err := r.RemoveImage(ctx, image.Reference); err != nil {
			return err
		}
	}

	return nil
}

func cleanCRI(ctx context.Context, cfg Config, log hclog.Logger) error {
	r, err := cri.Open(cfg.newCRIConfig(log))
	if err != nil {
		return err
	}
	defer r.Close()

	if err := removePods(ctx, r); err != nil {
		return err
	}

	return r.Clean(ctx)
}

// removePods removes all containers of the node, and what they share.
func removePods(ctx context.Context, r runtime.Containers) error {
	if _, err := r.Info(ctx); err != nil { // other calls may wait for a runtime that is gone
		return err
	}

	containers, err := r.List(ctx)
	if err != nil {
		return err
	}

	for _, c := range containers {
		if err := r.Remove(ctx, c.ID); err != nil {
			return err
		}
	}

	pods, err := r.Pods(ctx)
	if err != nil {
		return err
	}

	for _, pod := range pods {
		if err := r.RemovePod(ctx, pod); err != nil {
			return err
		}
	}

	return nil
}
