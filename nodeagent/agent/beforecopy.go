package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	beforeCopyTimeout = 30 * time.Minute
	maxHookOutput     = 300 // bytes at its end that an error quotes
)

// RunBeforeCopy runs before_copy of a volume in a ready pod that writes to it. It does nothing without such a pod:
// the data of an app that is down must be copied, too.
func (a *Agent) RunBeforeCopy(ctx context.Context, v *api.Volume) error {
	command := v.Effective.BeforeCopy
	if len(command) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeoutCause(ctx, beforeCopyTimeout,
		fmt.Errorf("it did not end within %s", beforeCopyTimeout))
	defer cancel()

	pods, _, err := client.Of(a.cfg.Client, api.Pods).List(ctx, v.Meta.Namespace, client.By("node", a.cfg.Name))
	if err != nil {
		return fmt.Errorf("find the pod for before_copy: %w", err)
	}

	for _, p := range pods {
		view, _, _ := a.pods.View(p.Meta.UID)
		run := view.Containers[findWritingContainer(p, v.Meta.Name)]

		if !run.Running || !p.Status.Ready || p.Meta.IsDeleting() {
			continue
		}

		if err := a.runHook(ctx, run.ID, command); err != nil {
			return fmt.Errorf("before_copy failed in pod %s: %w", p.Meta.Name, err)
		}

		break
	}

	return nil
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

func (a *Agent) runHook(ctx context.Context, container string, command []string) error {
	output := &hookOutput{}

	code, err := a.cfg.Runtime.Exec(ctx, container, command, false, runtime.ExecIO{Stdout: output, Stderr: output})

	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return err
	case code != 0:
		return fmt.Errorf("exit code %d: %q", code, strings.TrimSpace(string(output.tail)))
	}

	return nil
}

// hookOutput keeps the end of what a command prints.
type hookOutput struct {
	mu   sync.Mutex
	tail []byte
}

func (o *hookOutput) Write(data []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.tail = append(o.tail, data...)
	o.tail = o.tail[max(0, len(o.tail)-maxHookOutput):]

	return len(data), nil
}
