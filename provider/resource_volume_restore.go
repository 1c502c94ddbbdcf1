package provider

import (
	"context"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// followRestore waits until a volume that declares its node is restored. Another volume gets its node with a pod,
// which may depend on this resource.
func followRestore(ctx context.Context, r *kindResource[*api.Volume], written *api.Volume) *failure {
	if api.FindPendingRestore(written) == nil || written.Effective.Node == "" {
		return nil
	}

	hasFailed := func(v *api.Volume) bool {
		run := v.Status.Backup.Restore
		return run.Reason != "" && run.Generation >= written.Meta.Generation
	}

	last, fail := awaitEnd(ctx, r, written, process[*api.Volume]{
		name:     "the restore",
		progress: func(v *api.Volume) string { return "it " + api.Deref(api.DescribeRestore(v)).Message },
		hasEnded: func(v *api.Volume) bool {
			return api.FindPendingRestore(v) == nil || hasFailed(v) || v.Status.Phase == api.VolumeLost
		},
		advice: "Pods wait for it. To wait longer, raise timeouts.create.",
	})

	switch {
	case fail != nil:
		fail.pending = !fail.deleted // an error would replace the volume, and start again
		return fail
	case api.FindPendingRestore(last) == nil:
		return nil
	case !hasFailed(last):
		fail = findVolumeProblem(last)
		fail.pending = true

		return fail
	}

	return &failure{
		summary:   "Volume " + formatID(&last.Meta) + " was not restored",
		detail:    toSentence(last.Status.Backup.Restore.Message),
		hasNoData: true,
	}
}
