package provider

import (
	"cmp"
	"context"
	"encoding/json"
	"sync"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// Every resource has a claim on its object. The claim is stored in the state and in the
// object. A delete with the object's claim always deletes it, and one with another claim never does.
//
// With create_before_destroy, or when a resource is renamed without a moved block, Terraform can
// create the new resource while the previous one still has the object. The new resource then takes
// the object over and gives it the next claim, see kind_replacement.go.

// inventory has what the provider learned in this run about the objects in the state and
// in the configuration. Terraform sends them in any order.
type inventory struct {
	mu      sync.Mutex
	objects map[api.Ref]record
}

// record is what the provider learned about one object.
type record struct {
	claims    []api.Claim // claims of the resources in the state that have the object
	created   string      // fingerprint of the resource that the plan creates for the object
	recreated bool        // the plan creates or imports a resource for the object, and it replaces no other
	loss      string      // what is lost because the plan deletes the object, see describeLoss
	takesOver bool        // this apply has taken the object over, or is about to
}

// update changes the record of an object, and returns a copy.
func (i *inventory) update(ref api.Ref, change func(*record)) record {
	i.mu.Lock()
	defer i.mu.Unlock()

	if i.objects == nil {
		i.objects = map[api.Ref]record{}
	}

	r := i.objects[ref]
	change(&r)
	i.objects[ref] = r

	return r
}

func (i *inventory) get(ref api.Ref) record { return i.update(ref, func(*record) {}) }

func (r *kindResource[O]) getRef(m *api.Meta) api.Ref { return r.kind.Ref(m.Namespace, m.Name) }

// getStateRef returns the object of a resource in the state.
func (r *kindResource[O]) getStateRef(state hcl.Attributes) api.Ref {
	namespace, _ := state.GetString("namespace")
	name, _ := state.GetString("name")

	return r.kind.Ref(namespace, cmp.Or(name, r.kind.OnlyName))
}

// recordManaged records a resource in the state. Terraform sends every one of them to the
// provider before it plans or applies its change.
func (r *kindResource[O]) recordManaged(ctx context.Context, state []byte) {
	if !r.cluster.hasClient() {
		return
	}

	var s struct {
		Name      string
		Namespace string
		Claim     api.Claim
	}
	if err := json.Unmarshal(state, &s); err != nil || s.Name == "" {
		return // the framework reports an invalid state
	}

	ref := r.kind.Ref(s.Namespace, s.Name)

	known := r.cluster.inventory.update(ref, func(o *record) { o.claims = append(o.claims, s.Claim) })
	if known.created == "" || known.takesOver {
		return
	}

	if now, exists := findForPlan(ctx, r, ref); exists {
		noteReplacement(ctx, r, now, known, false)
	}
}

// findForPlan returns an object that is not being deleted. If it cannot be read, exists is false,
// and apply reports the error.
func findForPlan[O api.Any](ctx context.Context, r *kindResource[O], ref api.Ref) (now O, exists bool) {
	err := r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		now, err = r.objects.Get(ctx, ref.Namespace, ref.Name)
		return err
	})

	return now, err == nil && !now.GetMeta().IsDeleting()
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
