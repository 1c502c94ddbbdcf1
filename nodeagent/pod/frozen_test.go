package pod

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
)

func TestFrozenCheckpoints(t *testing.T) {
	frozen.Each(t, "node/pods", func(t *testing.T, a *frozen.Archive) {
		stored := frozen.DecodeFiles[checkpoint](t, a, "node/pods/*")
		dirs := CheckpointDirs{Disk: a.Extract(t, "node/pods"), Memory: t.TempDir()}

		if a.IsComplete {
			frozen.DecodeFiles[api.PodLog](t, a, "node/logs/*/"+logOwnerFile)
			frozen.DecodeFiles[checkpoint](t, a, "node-run/checkpoints/*")
			dirs.Memory = a.Extract(t, "node-run/checkpoints")
		}

		loaded := ListSavedPods(dirs)
		values := content.New(a.Extract(t, "node/contents"), nil, nil)

		for _, c := range stored {
			i := slices.IndexFunc(loaded, func(p *api.Pod) bool { return p.Meta.UID == c.Pod.Meta.UID })
			if i < 0 {
				t.Errorf("the agent does not find the pod %s", c.Pod.Meta.Name)
				continue
			}

			// The nodes of these builds join again, and then fetch the values. The changelog has the steps.
			if a.Commit != "a84f31b5" && a.Commit != "ad222bb4" {
				checkFrozenContents(t, values, loaded[i])
			}
		}
	})
}

// checkFrozenContents checks that a pod could start without a server, as after a reboot.
func checkFrozenContents(t *testing.T, store *content.Store, p *api.Pod) {
	t.Helper()

	values := store.Cached(p)
	for _, use := range p.Spec.ContentUses() {
		if use.At != "pull_secret" && len(values[use.Of]) == 0 { // only a pull fetches that secret
			t.Errorf("pod %s has no values of %s", p.Meta.Name, use.Of)
		}
	}

	// The objects in the namespace fields are those of complete archives.
	if secret := values["secret/db"]; secret != nil && p.Meta.Namespace == "fields" {
		if got := secret["url"].Text + " " + string(secret["key.jks"].Binary); got != "one \xfe\xed\xfe\xed" {
			t.Errorf("pod %s has the values %q of secret db, want its text and its binary data", p.Meta.Name, got)
		}
	}

	if got := store.LoadIdentity(p.Meta.UID).Tokens; len(got) != len(p.Spec.Identities) {
		t.Errorf("pod %s has %d identity tokens, want %d", p.Meta.Name, len(got), len(p.Spec.Identities))
	}
}
