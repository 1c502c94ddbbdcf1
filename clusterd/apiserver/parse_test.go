package apiserver

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// FuzzParseSpec checks that specs are stored exactly as they were sent.
func FuzzParseSpec(f *testing.F) {
	f.Add([]byte(`{"kind":"App","meta":{"name":"web","labels":{"a":"b"}},"spec":{"image":"n:1"},"status":{"ready":1}}`))
	f.Add([]byte(`{"meta":{"owner":{"kind":"App","name":"x"},"deleted_at":"2026-01-01T00:00:00Z"}}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		k := &state.Kind{AnyKind: api.Apps, Info: api.Apps.Info()}

		in, err := admission.ParseSpec(k, "default", "web", raw)
		if err != nil {
			return
		}

		o := &state.Object{Kind: k, Meta: &in.Meta, Spec: in.Spec}
		var back state.Envelope
		if err := json.Unmarshal(o.Encode(), &back); err != nil || !state.SameJSON(back.Spec, in.Spec) {
			t.Errorf("%q is stored as %s: %v", raw, o.Encode(), err)
		}
	})
}
