package admission

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// Write is a decoded request to write the spec or the status of an object.
type Write struct {
	Kind   *state.Kind
	Meta   api.Meta
	Spec   json.RawMessage
	Status json.RawMessage
	Typed  api.Any // the object with the new spec; nil if only the status is written
	// UID is the UID for the object if it is created. If empty, it gets a random one.
	UID string
	// RestoreRollout is the number of an entry in the history of the app or job whose image digests are used
	// again; 0 resolves the images.
	RestoreRollout int64
	// ResolveImages resolves all images again, including those with unchanged tags.
	ResolveImages bool
	// Digests are the digests that the caller has chosen for images, by reference.
	Digests map[string]string
	// Accepted are the undone images that the write may bring back, such as image/shop:1.5.
	Accepted []string
	// Takeover makes another Terraform resource the manager of the object.
	Takeover Takeover

	hasRetainedValues bool // the values of a new secret can only be generated or retained ones
}

// Ref returns the reference of the written object.
func (in *Write) Ref() api.Ref { return in.Kind.Ref(in.Meta.Namespace, in.Meta.Name) }

// parseEnvelope decodes a request to write an object, without its spec and status. The body
// may leave out kind, name and namespace if the URL has them.
func parseEnvelope(k *state.Kind, namespace, name string, raw []byte, check strictjson.Checker) (*Write, error) {
	if errs := check(raw, reflect.TypeFor[state.Envelope](), ""); errs != nil {
		return nil, state.Invalid(k.Ref(namespace, name), errs)
	}

	var env state.Envelope
	if err := wire.Unmarshal(raw, &env); err != nil {
		return nil, fmt.Errorf("decode object: %w", err)
	}

	var errs api.Errors
	if env.Kind != "" && env.Kind != k.Info.Name {
		errs.Addf("kind", "must be %s or left out, got %q", k.Info.Name, env.Kind)
	}

	// The name is empty if no URL gives it, as for the template of a batch of pods. The body's values then apply.
	if name != "" {
		if env.Meta.Name != "" && env.Meta.Name != name {
			errs.Addf("meta.name", "must be %s, as in the URL, or left out", name)
		}

		if env.Meta.Namespace != "" && env.Meta.Namespace != namespace {
			errs.Addf("meta.namespace", "must be %s, as in the URL, or left out", namespace)
		}

		env.Meta.Name = name
		env.Meta.Namespace = namespace
	}

	if errs != nil {
		return nil, state.Invalid(k.Ref(env.Meta.Namespace, env.Meta.Name), errs)
	}

	return &Write{Kind: k, Meta: env.Meta, Spec: env.Spec, Status: env.Status}, nil
}

// ParseSpec decodes and validates a request to write the spec of an object.
func ParseSpec(k *state.Kind, namespace, name string, raw []byte) (*Write, error) {
	in, err := parseEnvelope(k, namespace, name, raw, strictjson.Check)
	if err != nil {
		return nil, err
	}

	in.Spec = orEmptyObject(in.Spec)

	// Count before decoding, which takes hundreds of bytes for each {} of a hostile spec (decision 116).
	if errs := k.Bounds().Check("spec", strictjson.CountEntries(in.Spec, k.Info.Spec)); errs != nil {
		return nil, state.Invalid(in.Ref(), errs)
	}

	if errs := strictjson.Check(in.Spec, k.Info.Spec, "spec"); errs != nil {
		return nil, state.Invalid(in.Ref(), errs)
	}

	var compact bytes.Buffer
	if err := json.Compact(&compact, in.Spec); err != nil {
		return nil, fmt.Errorf("compact spec: %w", err)
	}

	in.Spec = compact.Bytes()

	o := &state.Object{Kind: k, Meta: &in.Meta, Spec: in.Spec}

	in.Typed, err = state.Parse[api.Any](o)
	if err != nil {
		return nil, err
	}

	if err := k.Check(in.Typed); err != nil {
		var errs api.Errors
		errs.Add("", err)

		return nil, state.Invalid(in.Ref(), errs)
	}

	return in, nil
}

// ParseStatus decodes and validates a request to write the status of an object. check decides whether unknown fields
// are refused. A node of a newer version may report some, whereas a spec must never have any.
func ParseStatus(k *state.Kind, namespace, name string, raw []byte, check strictjson.Checker) (*Write, error) {
	in, err := parseEnvelope(k, namespace, name, raw, check)
	if err != nil {
		return nil, err
	}

	in.Status = orEmptyObject(in.Status)
	if errs := check(in.Status, k.Info.Status, "status"); errs != nil {
		return nil, state.Invalid(in.Ref(), errs)
	}

	return in, nil
}

// orEmptyObject returns {} for a spec or status that was left out.
func orEmptyObject(section json.RawMessage) json.RawMessage {
	if len(section) == 0 || string(section) == "null" {
		return json.RawMessage("{}")
	}

	return section
}
