package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// findVolumeProblem returns that a volume is lost or smaller than declared, or nil.
func findVolumeProblem(v *api.Volume) *failure {
	if v.Status.Phase == api.VolumeLost {
		return &failure{
			object:  v.Ref(),
			summary: "Volume " + formatID(&v.Meta) + ": its data is not available",
			detail:  toSentence(v.Status.Message),
		}
	}

	if problem := api.VolumeSizeProblem(v); problem != "" {
		return &failure{
			object:  v.Ref(),
			summary: "Volume " + formatID(&v.Meta) + " has not grown",
			detail:  toSentence("it "+problem) + " The node will retry.",
		}
	}

	return nil
}

// newVolume returns clusterd_volume. Destroying it waits until its node has removed the data.
func newVolume() resource.Resource {
	return &kindResource[*api.Volume]{
		kind: api.Volumes,
		dataLocation: func(v *api.Volume) string {
			if v.Status.Node == "" {
				return ""
			}

			return "node " + v.Status.Node
		},
		findProblem: findVolumeProblem,
		describeBlocker: func(v *api.Volume) string {
			if v.Status.Data.HasProblem() {
				return v.Status.Data.Message
			}

			return v.Status.Message
		},
	}
}
