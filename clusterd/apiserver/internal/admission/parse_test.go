package admission

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
)

// FuzzParseSpec checks that specs are stored exactly as they were sent.
func FuzzParseSpec(f *testing.F) {
	f.Add([]byte(`{"kind":"App","meta":{"name":"web","labels":{"a":"b"}},"spec":{"image":"n:1"},"status":{"ready":1}}`))
	f.Add([]byte(`{"meta":{"owner":{"kind":"App","name":"x"},"deleted_at":"2026-01-01T00:00:00Z"}}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		in, err := ParseSpec(state.Apps, "default", "web", raw)
		if err != nil {
			return
		}

		o := &state.Object{Kind: state.Apps, Meta: &in.Meta, Spec: in.Spec}
		var stored state.Envelope
		if err := json.Unmarshal(o.Encode(), &stored); err != nil || !state.SameJSON(stored.Spec, in.Spec) {
			t.Errorf("%q is stored as %s (error %v), want the spec %s", raw, o.Encode(), err, in.Spec)
		}
	})
}
