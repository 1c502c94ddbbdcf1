package admission

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The claim of an object names the Terraform resource that manages it, see api.Claim. A write
// can make another resource the manager, by replacement or by adoption.

// Takeover makes another Terraform resource the manager of the written object. The zero value
// does not change the manager.
type Takeover struct {
	// Replaced is the claim of the resource that the writer replaces. The object starts over
	// like a new one. nil means that the writer replaces none.
	Replaced *api.Claim
	// Adopt makes the writer the manager even if a resource of another Terraform state manages
	// the object. The object continues as it is.
	Adopt bool
	// Release makes no resource the manager of the object.
	Release bool
}

// IsReplacement reports whether the object starts over like a new one.
func (o Takeover) IsReplacement() bool { return o.Replaced != nil }

// chooseClaim returns the claim of a new object. It is empty unless the client requests one: a
// client that keeps no claims, such as the CLI, could not name the claim when it deletes the object.
func chooseClaim(t *Txn, m *api.Meta, in *Write) api.Claim {
	if !in.Takeover.Adopt || in.Kind.Info.Derived {
		return ""
	}

	return api.NewClaim(m, t.Base().Revision)
}

// checkClaim refuses to write an object that another resource has taken over in the meantime. The generation does
// not show that, because a takeover need not change the spec. A nil claim accepts any.
func checkClaim(old *state.Object, claim *api.Claim) error {
	if claim != nil && *claim != old.Meta.Claim {
		return state.Conflict(api.Precondition, old.Ref(), "was taken over by another resource since it was read: %s",
			DescribeLastWrite(old))
	}

	return nil
}

// applyTakeover sets the new claim of an object that is taken over.
func applyTakeover(t *Txn, o *state.Object, by Takeover) error {
	switch {
	case by.IsReplacement():
		// A claim is LINEAGE.NUMBER, and a replacement keeps the lineage. Without a previous claim, it starts one.
		o.Meta.Claim = o.Meta.Claim.Next(t.Base().Revision)
		if *by.Replaced == "" {
			o.Meta.Claim = api.NewClaim(o.Meta, t.Base().Revision)
		}

		if replace := t.RulesOf(o.Kind).Replace; replace != nil {
			if err := replace(t, o); err != nil {
				return err
			}
		}
	case by.Adopt:
		o.Meta.Claim = api.NewClaim(o.Meta, t.Base().Revision)
	case by.Release:
		o.Meta.Claim = ""
	default:
		return nil
	}

	// The notes with which plans have announced a replacement apply only to the previous claim.
	t.RemoveIfExists(replacementsKey(o.Ref()))

	return nil
}
