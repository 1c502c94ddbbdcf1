package job

import (
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// recordGeneration returns the history of a job with its current generation, for clusterd rollout undo. contents are
// the versions of its configs and secrets. A job without a schedule has no history, because going back would run it.
func recordGeneration(job *api.Job, contents map[string]string) []api.Rollout {
	const minEntries, maxEntries = 2, 10

	if job.Spec.Schedule == "" {
		return nil
	}

	history := slices.Clone(job.Status.History)
	if len(history) == 0 || history[0].Generation != job.Meta.Generation {
		spec, _ := wire.Marshal(job.Spec) // all types of the API can be marshaled

		entry := api.DescribeGeneration(&job.Meta, spec, job.Spec.PodTemplate, job.Effective.PodTemplate)
		entry.Number = entry.Generation
		entry.Revision = job.Effective.Revision()
		entry.Phase = api.RolloutComplete
		history = slices.Insert(history, 0, entry)
	}

	history[0].Contents = selectConfigs(contents)

	// Each run writes the status several times, so a large job keeps only its previous generation.
	size := 0

	for i, entry := range history {
		size += len(entry.Spec)
		if isLarge := i >= minEntries && size > api.MaxWorkloadBytes; isLarge || i == maxEntries {
			return history[:i]
		}
	}

	return history
}

// selectConfigs leaves out the versions of secrets. They never go back, so the history must not keep them stored.
func selectConfigs(contents map[string]string) (configs map[string]string) {
	for of, version := range contents {
		if !strings.HasPrefix(of, "config/") {
			continue
		}

		if configs == nil {
			configs = map[string]string{}
		}

		configs[of] = version
	}

	return configs
}
