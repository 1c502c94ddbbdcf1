package provider

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// When Terraform creates a resource, it passes the provider nothing about the one that this replaces.
// Only the plan sees both. So the plan leaves a note with a fingerprint of the new resource in the
// cluster, and a create with that fingerprint takes the object over. No delete reads a note.

// privateData is what Terraform keeps for the provider with a resource. The framework does not export its type.
type privateData interface {
	GetKey(ctx context.Context, key string) ([]byte, diag.Diagnostics)
	SetKey(ctx context.Context, key string, value []byte) diag.Diagnostics
}

// objectKey is the key of the private data that names the object of a resource. Terraform plans
// the second half of a replacement like a create, but passes this on. It does not for a tainted resource.
const objectKey = "object"

func storeObjectRef(ctx context.Context, private privateData, ref api.Ref, diags *diag.Diagnostics) {
	value, _ := json.Marshal(ref) // strings can be marshaled
	diags.Append(private.SetKey(ctx, objectKey, value)...)
}

// isPrivateDataCurrent reports whether private data, as the framework encodes it, is just the result of storeObjectRef
// and storeDescription.
func (c *cluster) isPrivateDataCurrent(encoded []byte, ref api.Ref) bool {
	object, _ := json.Marshal(ref) // strings can be marshaled
	description, _ := json.Marshal(c.describe())
	current, _ := json.Marshal(map[string][]byte{objectKey: object, clusterKey: description})

	return bytes.Equal(encoded, current)
}

// readObjectRef returns the result of storeObjectRef, or the zero value.
func readObjectRef(ctx context.Context, private privateData) (ref api.Ref) {
	value, _ := private.GetKey(ctx, objectKey) // the key is valid
	_ = json.Unmarshal(value, &ref)            // a new resource has no value

	return ref
}

// noteReplacement leaves a note if the plan creates a resource for an object that its state manages. now is that object
// as the cluster has it. Without isReplacement, the resource may have been renamed. An object that is not empty then
// gets no note, so that its delete fails whether it runs before or after the create.
// known has the claims that the state holds for the object, and the fingerprint of the resource to be created.
func noteReplacement[O api.Any](ctx context.Context, r *kindResource[O], now O, known record, isReplacement bool) {
	m := now.GetMeta()

	// A claim identifies the resource that manages an object. Related claims belong to the same Terraform state.
	if !slices.ContainsFunc(known.claims, m.Claim.IsRelated) {
		return
	}

	if !isReplacement && !isEmpty(ctx, r.cluster, now) {
		return
	}

	note := api.Replacement{Claim: m.Claim, Fingerprint: known.created}

	// An error does not fail the plan. Only a create before the destroy needs the note, and its error explains that.
	err := r.cluster.callForPlan(ctx, func(ctx context.Context) error {
		return r.objects.NoteReplacement(ctx, m.Namespace, m.Name, note)
	})
	if err != nil {
		tflog.Debug(ctx, "noting a replacement failed", map[string]any{"ref": now.Ref().String(), "error": err.Error()})
	}
}

// hasNote reports whether a plan has noted that the resource which declares o replaces the one that
// manages the object now.
func hasNote[O api.Any](ctx context.Context, r *kindResource[O], o, now O) (bool, error) {
	m := now.GetMeta()
	notes, err := r.objects.ListReplacements(ctx, m.Namespace, m.Name)

	return slices.ContainsFunc(notes, func(n api.Replacement) bool {
		unknown, _, _ := strings.Cut(n.Fingerprint, ":")
		return n.Claim == m.Claim && n.Fingerprint == computeFingerprint(r, o, strings.Fields(unknown))
	}), err
}

// computeFingerprint returns a hash of the location of the state and of the declared configuration
// without the unknown fields, in the form UNKNOWN …:HASH.
func computeFingerprint[O api.Any](r *kindResource[O], o O, unknown []string) string {
	spec, err := json.Marshal(o.GetSpec())
	if err != nil {
		return ""
	}

	fields := map[string]json.RawMessage{}
	if err := json.Unmarshal(spec, &fields); err != nil {
		return ""
	}

	fields["labels"], _ = json.Marshal(o.GetMeta().Labels) // strings can be marshaled

	for _, name := range unknown {
		delete(fields, name)
	}

	// The values of a secret are write-only attributes. They and their hash must not make the fingerprint of the create
	// differ from that of the plan.
	if r.writeOnly != nil { // known only during apply
		delete(fields, "data")
		delete(fields, "binary_data")
		delete(fields, "hash")
	}

	all, err := json.Marshal(fields)
	if err != nil {
		return ""
	}

	sum := sha256.Sum256(append(all, r.cluster.location...))

	return strings.Join(unknown, " ") + ":" + hex.EncodeToString(sum[:])
}

// listUnknownFields returns the names of the spec fields with unknown parts.
func listUnknownFields(unknown []path.Path) (names []string) {
	for _, p := range unknown {
		names = append(names, getAttributeName(p))
	}

	slices.Sort(names)

	return slices.Compact(names)
}
