package admission

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// markRestricted marks a new pod to which access rules apply. Pods and rules reach a node
// separately, so the node could otherwise start the pod before it has the rules.
func markRestricted(t *Txn, o *state.Object, pod *api.Pod) error {
	if api.Deref(pod.Spec.HostNetwork) {
		return nil
	}

	keys := []string{state.Namespaces.Key("", pod.Meta.Namespace)}
	if pod.Spec.App != "" {
		keys = append(keys, state.Apps.Key(pod.Meta.Namespace, pod.Spec.App))
	} else if pod.Spec.Job != "" {
		keys = append(keys, state.Jobs.Key(pod.Meta.Namespace, pod.Spec.Job))
	}

	for _, key := range keys {
		owner := t.Peek(key)
		if owner == nil || !bytes.Contains(owner.Spec, []byte(`"access"`)) { // much faster than decoding
			continue
		}

		var spec struct{ Access *api.Access }
		if err := json.Unmarshal(owner.Spec, &spec); err != nil {
			return fmt.Errorf("decode spec of %s: %w", owner.Ref(), err)
		}

		if spec.Access.HasRules() {
			pod.Spec.Restricted = true
			o.Spec = state.Marshal(pod.Spec)
			break
		}
	}

	return nil
}
