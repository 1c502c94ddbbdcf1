package plan

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The directories with from_image get their files before the first container of a pod is created. Otherwise an init
// container would not see them, and what it or the runtime creates there would prevent the copy.

// FillState is how far the copy of files from images into the pod's volumes is.
type FillState struct {
	Running, Done bool   // after a failure it is done, too, and the creation of a container reports the error
	Message       string // progress, or the error with IsFailing
	IsFailing     bool   // it is retried
}

// listDueCopies returns the copies for which the containers wait.
func (s *state) listDueCopies() []api.ImageCopy {
	// A restarted agent has forgotten Fill.Done. A container that has run shows that the copies were made.
	isCompleted := func(name string) bool { return s.container(name).Completed }
	if s.observed.Fill.Done || s.record.MainStarted || slices.ContainsFunc(s.initContainers(), isCompleted) {
		return nil
	}

	return s.pod.Spec.ListImageCopies()
}

// fillVolumes starts the copies once the node has their images.
func (p *planner) fillVolumes(copies []api.ImageCopy) {
	lacksImage := func(c api.ImageCopy) bool { return !p.observed.Images[c.Image].Present }
	step := Step{Action: FillVolumes}

	if !p.observed.Fill.Running && !slices.ContainsFunc(copies, lacksImage) && !slices.Contains(p.plan.Steps, step) {
		p.addSteps(step)
	}
}

// isCopiedFrom reports whether the pod waits for files of a container's image.
func (s *state) isCopiedFrom(container string) bool {
	return slices.ContainsFunc(s.listDueCopies(), func(c api.ImageCopy) bool { return c.Container == container })
}

// describe returns the reason and the message of the containers that wait for a running copy.
func (f FillState) describe() (api.Reason, string) {
	if f.IsFailing {
		return api.ReasonNodeError, f.Message
	}

	return api.ReasonCopying, cmp.Or(f.Message, "copying files from the image")
}
