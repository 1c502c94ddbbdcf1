package hollow

import (
	"context"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/gauge"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// printNotice is the first step of imitated containers, so that nobody takes their logs for real.
const printNotice = "print=this node is simulated: no container runs"

// imitatingRuntime implements Config.ImitatesWorkloads. Images whose names describe a failure still fail.
type imitatingRuntime struct {
	*fake.Runtime
	pods *client.Kind[*api.Pod]
}

func (r imitatingRuntime) Create(ctx context.Context, c runtime.Container) error {
	if !isOrdinary(c.Image) {
		return r.Runtime.Create(ctx, c)
	}

	p, err := r.pods.Get(ctx, c.Labels[plan.LabelNamespace], c.Labels[plan.LabelPod])
	if err != nil {
		return fmt.Errorf("read the pod of container %s: %w", c.ID, err)
	}

	if err := r.Runtime.Create(ctx, c); err != nil {
		return err
	}

	image := fake.Serve()
	if shouldEnd(p, c.Labels[plan.LabelContainer]) {
		image = fake.Task()
	}

	r.SetScript(c.ID, append([]string{printNotice}, image.Script...))

	return nil
}

// isOrdinary reports whether an image only serves or succeeds.
func isOrdinary(reference string) bool {
	image, _ := fake.Named(reference)
	return slices.Equal(image.Script, fake.Serve().Script) || slices.Equal(image.Script, fake.Task().Script)
}

// shouldEnd reports whether a pod waits for the end of one of its containers.
func shouldEnd(p *api.Pod, container string) bool {
	if container == api.MainContainer {
		return p.Spec.Once && !p.Spec.OneOff.IsAttached()
	}

	_, isSidecar := p.Spec.Sidecars[container]

	return !isSidecar
}

// readGauge imitates the metrics of all pods. The gauge named absent is missing, and all others are 0.
func readGauge(_ context.Context, _ gauge.Target, g api.Gauge) (float64, error) {
	if g.Name == "absent" {
		return 0, fmt.Errorf("its metrics have no %s", g.Name)
	}

	return 0, nil
}
