package provider

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// Every resource has a claim on its object. The claim is stored in the state and in the
// object. With create_before_destroy, or when a resource is renamed without a moved block,
// Terraform creates the new resource while the previous one still has the object. The new
// resource then takes the object over. The deletion of the previous resource finds another
// claim, and has no effect.
//
// Terraform passes the provider no information about the previous resource when it creates
// the replacement. Only the plan sees both. So the plan announces the successor to the
// cluster with a fingerprint of the planned configuration, and the create compares the
// fingerprint with its own. If the previous resource of a renamed one is deleted first, the
// announcement keeps the object for the successor.

// successorLifetime is how long after its plan a replacement can take an object over
// without adopt.
const successorLifetime = 24 * time.Hour

// inventory has what the provider learned in this run about the objects in the state and
// in the configuration.
type inventory struct {
	mu      sync.Mutex
	objects map[api.Ref]*record
}

// record is what the provider learned about one object.
type record struct {
	announcing *sync.Mutex // held during requests that announce a successor

	claims    []api.Claim // claims of the resources in the state that have the object
	protected bool        // a resource in the state has deletion_protection
	current   *api.Claim  // claim of the object when the state was refreshed
	created   string      // fingerprint of the resource that the plan creates for the object
	destroyed bool        // the plan destroys a resource that has the object
	taken     *api.Claim  // claim of the object after this run has taken it over
}

// update changes the record of an object, and returns a copy.
func (i *inventory) update(ref api.Ref, change func(*record)) record {
	i.mu.Lock()
	defer i.mu.Unlock()

	if i.objects == nil {
		i.objects = map[api.Ref]*record{}
	}

	r := i.objects[ref]
	if r == nil {
		r = &record{announcing: &sync.Mutex{}}
		i.objects[ref] = r
	}

	change(r)

	return *r
}

func (i *inventory) get(ref api.Ref) record { return i.update(ref, func(*record) {}) }

// isRelated reports whether a resource in the state has a claim of the same lineage.
func (r record) isRelated(claim api.Claim) bool {
	return slices.ContainsFunc(r.claims, claim.IsRelated)
}

// hasClaim reports whether a resource in the state has the claim.
func (r record) hasClaim(claim api.Claim) bool {
	return r.taken != nil || slices.Contains(r.claims, claim)
}

// isTakenFrom reports whether the object had another claim when the state was refreshed.
func (r record) isTakenFrom(claim api.Claim) bool { return r.current != nil && *r.current != claim }

func (r *kindResource[O]) getRef(m *api.Meta) api.Ref { return r.kind.Ref(m.Namespace, m.Name) }

// recordManaged records a resource in the state. Terraform sends every one of them to the
// provider before it plans or applies a change.
func (r *kindResource[O]) recordManaged(ctx context.Context, state []byte) {
	if r.cluster == nil {
		return
	}

	var s struct {
		Name       string
		Namespace  string
		Claim      string
		Protection *bool `json:"deletion_protection"`
	}
	if err := json.Unmarshal(state, &s); err != nil || s.Name == "" {
		return // the framework reports an invalid state
	}

	ref := r.kind.Ref(s.Namespace, s.Name)
	r.cluster.inventory.update(ref, func(o *record) {
		o.claims = append(o.claims, api.Claim(s.Claim))
		o.protected = o.protected || isProtectedWith(r, s.Protection)
	})
	announceReplacement(ctx, r, ref)
}

// recordCreate records a resource that the plan creates.
func recordCreate[O api.Any](ctx context.Context, r *kindResource[O], o O, unknown []path.Path) record {
	ref := r.getRef(o.GetMeta())
	known := r.cluster.inventory.update(ref, func(n *record) {
		n.created = computeFingerprint(r, o, listUnknownFields(unknown))
	})
	announceReplacement(ctx, r, ref)

	return known
}

// announceReplacement announces to the cluster that the plan replaces a resource in the state,
// as soon as both are known. An error does not fail the plan: apply then requires adopt = true.
func announceReplacement[O api.Any](ctx context.Context, r *kindResource[O], ref api.Ref) {
	lock := r.cluster.inventory.get(ref).announcing
	lock.Lock()
	defer lock.Unlock()

	known := r.cluster.inventory.get(ref)
	if known.created == "" || len(known.claims) == 0 || known.taken != nil {
		return
	}

	writeSuccessor(ctx, r, ref, api.Successor{
		Claim:  slices.MaxFunc(known.claims, api.Claim.Compare),
		Config: known.created,
		Moves:  known.destroyed,
	})
}

func writeSuccessor[O api.Any](ctx context.Context, r *kindResource[O], ref api.Ref, s api.Successor) {
	if r.objects == nil {
		return
	}

	err := r.cluster.callForPlan(ctx, func(ctx context.Context) error {
		_, err := r.objects.AnnounceSuccessor(ctx, ref.Namespace, ref.Name, s)
		return err
	})
	if err != nil {
		tflog.Debug(ctx, "announcing a replacement failed", map[string]any{"ref": ref.String(), "error": err.Error()})
	}
}

// recordDestroy records that the plan destroys a resource. It removes the announcement of
// a rename by an earlier plan, which would keep the object.
func recordDestroy[O api.Any](ctx context.Context, r *kindResource[O], now O) record {
	m := now.GetMeta()
	ref := r.getRef(m)
	known := r.cluster.inventory.update(ref, func(n *record) { n.destroyed = true })
	if s := m.Successor; known.created == "" && s != nil && s.Moves {
		writeSuccessor(ctx, r, ref, api.Successor{Claim: m.Claim})
	}

	announceReplacement(ctx, r, ref)

	return known
}

// orphaned is the fingerprint that marks an object without a resource in the state. The
// object is deleted with the resource that managed it last.
const orphaned = "orphaned"

// recordDestroyOfPrevious records that the plan destroys a resource whose object has a
// later claim. Usually another resource in the state has that claim, and keeps the object.
// But if Terraform was killed after the takeover and before it saved the state, no resource
// has the claim, and the object must be deleted with the previous resource. The sign of that
// is an earlier plan that creates the resource again. terraform destroy makes such a plan
// before its own.
func recordDestroyOfPrevious[O api.Any](ctx context.Context, r *kindResource[O], claim api.Claim, now O) {
	m := now.GetMeta()
	ref := r.getRef(m)

	lock := r.cluster.inventory.get(ref).announcing
	lock.Lock()
	defer lock.Unlock()

	wasInterrupted := claim.IsRelated(m.Claim) && hasSuccessor(m) && m.Successor.Claim != m.Claim
	known := r.cluster.inventory.get(ref)
	hasResource := known.created != "" || known.hasClaim(m.Claim)

	if !wasInterrupted || hasResource {
		return
	}

	if m.Successor.Moves {
		writeSuccessor(ctx, r, ref, api.Successor{Claim: claim}) // otherwise the next announcement keeps Moves
	}

	writeSuccessor(ctx, r, ref, api.Successor{Claim: claim, Config: orphaned})
}

// isOrphaned reports whether no resource in the state manages the object, so that it must
// be deleted with the resource that has an earlier claim.
func isOrphaned(m *api.Meta, claim api.Claim) bool {
	return hasSuccessor(m) && m.Successor.Config == orphaned && claim.IsRelated(m.Claim)
}

// hasSuccessor reports whether a plan announced that another resource of the same state
// replaces the one that manages the object.
func hasSuccessor(m *api.Meta) bool {
	s := m.Successor
	return s != nil && s.Config != "" && s.Claim.IsRelated(m.Claim) && time.Since(s.At) < successorLifetime
}

// computeFingerprint returns a hash of the declared configuration without the unknown
// fields, in the form UNKNOWN,…:HASH.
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

	if r.writeOnly != nil { // known only during apply
		delete(fields, "data")
		delete(fields, "hash")
	}

	all, err := json.Marshal(fields)
	if err != nil {
		return ""
	}

	sum := sha256.Sum256(all)

	return strings.Join(unknown, ",") + ":" + hex.EncodeToString(sum[:])
}

// listUnknownFields returns the names of the spec fields with unknown parts.
func listUnknownFields(unknown []path.Path) (names []string) {
	for _, p := range unknown {
		if name, ok := p.Steps()[0].(path.PathStepAttributeName); ok {
			names = append(names, string(name))
		}
	}

	slices.Sort(names)

	return slices.Compact(names)
}

// isSuccessor reports whether the resource that declares o replaces the one that manages
// the object.
func isSuccessor[O api.Any](r *kindResource[O], o, now O) bool {
	m := now.GetMeta()
	if r.cluster.inventory.get(r.getRef(m)).isRelated(m.Claim) {
		return true
	}

	if !hasSuccessor(m) {
		return false
	}

	unknown, _, _ := strings.Cut(m.Successor.Config, ":")

	var names []string
	if unknown != "" {
		names = strings.Split(unknown, ",")
	}

	return m.Successor.Config == computeFingerprint(r, o, names)
}

// planClaim returns the planned claim. It stays the same, unless an interrupted apply has
// already replaced the resource: then the update stores the claim of the object.
func planClaim(prior hcl.Attributes) tftypes.Value {
	claim := getClaim(prior)
	isSuperseded := claim == claim.Superseded()
	if prior == nil || isSuperseded {
		return hcl.UnknownString()
	}

	return prior["claim"]
}

// newClaimValue returns the claim of an object as an attribute, null if it has none.
func newClaimValue(m *api.Meta) tftypes.Value {
	if m.Claim == "" {
		return hcl.NullString()
	}

	return hcl.NewString(string(m.Claim))
}

// getClaim returns the claim in the state of a resource, or "" if it has none.
func getClaim(state hcl.Attributes) api.Claim {
	claim, _ := state.GetString("claim")
	return api.Claim(claim)
}
