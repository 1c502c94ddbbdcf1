package stream

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestInitContainerHasALogBeforeItsPodRuns(t *testing.T) {
	pod := new(api.Pod)
	pod.Status.Containers = map[string]api.ContainerStatus{"migrate": {StartedAt: time.Unix(1, 0)}, "main": {}}

	for container, want := range map[string]bool{"migrate": true, "main": false, "": false} {
		printer := &logPrinter{opts: logOptions{container: container}, started: map[string]bool{}}
		if got := printer.markStarted(pod); got != want {
			t.Errorf("container %q has a log: got %t, want %t", container, got, want)
		}
	}
}
