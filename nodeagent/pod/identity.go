package pod

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	maxIdentityBackoff = 30 * time.Second // longest delay before a failed renewal is retried
	// reportedIdentityFailures is the number of failed renewals in a row that causes an event.
	reportedIdentityFailures = 5
)

// tokenPattern matches a JWT, or the beginning of one. Logs can also have tokens that were renewed since.
var tokenPattern = regexp.MustCompile(`eyJ[\w-]+\.eyJ[\w.-]+`)

// identityRenewal is the state of a pod's identity tokens. A new agent renews them at once, so their age need
// not be saved.
type identityRenewal struct {
	latest    api.PodIdentity
	retry     retry // its time is also that of the next regular renewal
	isRunning bool
}

func (r *identityRenewal) isDue() bool { return !time.Now().Before(r.retry.at) }

// mountIdentity writes the pod's identity tokens for a new container, and returns the mount of their directory.
//
// Without a server, the container gets the saved tokens, even expired ones: a container that kept running has no
// others, and the program may not need them to serve.
func (w *worker) mountIdentity(ctx context.Context) ([]runtime.Mount, error) {
	if len(w.pod.Spec.Identities) == 0 {
		return nil, nil
	}

	renewal := &w.identity

	// Contents keeps the tokens across restarts of the agent. Only tests run without it.
	if renewal.latest.Tokens == nil && w.cfg.Contents != nil {
		renewal.latest = w.cfg.Contents.LoadIdentity(w.pod.Meta.UID)
	}

	// After a failed renewal, the start uses the tokens that it has and does not wait for a server again. renewIdentity
	// keeps trying in the background.
	isFirstAttempt := renewal.isDue() && renewal.retry.failures == 0
	if renewal.latest.Tokens == nil || isFirstAttempt {
		identity, err := w.cfg.API.FetchIdentity(ctx, &w.pod)
		if err != nil && renewal.latest.Tokens == nil {
			return nil, fmt.Errorf("%w: %w", plan.ErrNoIdentity, err)
		}

		w.acceptIdentity(ctx, identity, err)
	}

	dir, err := w.cfg.Files.writeIdentity(w.pod.Meta.UID, renewal.latest)
	if err != nil || dir == "" { // an agent without Files has no directory to mount
		return nil, err
	}

	return []runtime.Mount{{Source: dir, Target: api.IdentityDir, ReadOnly: true}}, nil
}

// needsIdentity reports whether a container may read the pod's identity tokens.
func (w *worker) needsIdentity() bool {
	phase := w.record.Status.Phase
	hasContainers := len(w.observed.Runs) > 0 || phase == api.PhaseRunning // also if the runtime does not answer

	// A pod is orphaned if the API server no longer has it, or has declared it lost.
	isOver := phase.HasEnded() || w.observed.Orphaned || w.observed.SandboxRemoved

	return len(w.pod.Spec.Identities) > 0 && hasContainers && !isOver
}

// renewIdentity begins to renew the pod's identity tokens if that is due. Otherwise it makes next wake the worker then.
func (w *worker) renewIdentity(ctx context.Context, next *plan.Plan) {
	renewal := &w.identity
	if !w.needsIdentity() || renewal.isRunning {
		return
	}

	if !renewal.isDue() {
		next.Requeue(renewal.retry.at)
		return
	}

	renewal.isRunning = true
	pod := w.pod

	w.async.Go(func() {
		identity, err := w.cfg.API.FetchIdentity(ctx, &pod)

		w.enqueue(func() {
			renewal.isRunning = false

			if !w.needsIdentity() { // the files of the pod may have been removed
				return
			}

			if err == nil {
				_, err = w.cfg.Files.writeIdentity(pod.Meta.UID, identity)
			}

			w.acceptIdentity(ctx, identity, err)
		})
	})
}

// acceptIdentity takes in the result of a renewal, and schedules the next one.
func (w *worker) acceptIdentity(ctx context.Context, identity api.PodIdentity, err error) {
	retry := &w.identity.retry
	if err != nil {
		retry.fail()

		if retry.failures == reportedIdentityFailures {
			w.log.Warn("identity tokens not renewed; retrying", "error", err)
			w.reportEvents(ctx, []api.Event{{
				Reason:  api.ReasonIdentityUnavailable,
				Message: "the identity tokens are not renewed, and will expire: " + err.Error(),
				Warning: true,
				By:      "agent",
			}})
		}

		return
	}

	shortest := api.MaxIdentityTTL
	for _, declared := range w.pod.Spec.Identities {
		shortest = min(shortest, declared.Lifetime())
	}

	w.identity.latest = identity
	retry.reset()

	// The other half of the lifetime is left for retries.
	retry.at = time.Now().Add(shortest / 2)

	if w.cfg.Contents == nil {
		return
	}

	if err := w.cfg.Contents.SaveIdentity(w.pod.Meta.UID, identity); err != nil {
		w.log.Error("identity tokens not saved; after a reboot the pod may wait for a server", "error", err)
	}
}

// writeIdentity writes the tokens of a pod into a directory in memory, and returns it. Containers have the
// directory mounted, not its files. So each file can be replaced by a rename, and no reader sees a part of it.
func (f *Files) writeIdentity(uid string, identity api.PodIdentity) (dir string, err error) {
	// An agent that is configured without Files mounts no files into containers.
	if f == nil {
		return "", nil
	}

	// The parent keeps the users of the node out. All users of the pod's containers may read.
	dir = filepath.Join(f.Memory, uid, "identity")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}

	if err := os.Chmod(dir, 0o755); err != nil {
		return "", err
	}

	files := map[string]string{api.IdentityCAFile: identity.CA}
	maps.Copy(files, identity.Tokens)

	for name, text := range files {
		if err := atomicfile.WritePublic(filepath.Join(dir, name), []byte(text)); err != nil {
			return "", err
		}
	}

	return dir, nil
}
