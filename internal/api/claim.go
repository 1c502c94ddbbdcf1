package api

import (
	"strconv"
	"strings"
	"time"
)

// Claim identifies the resource that manages an object, such as a resource in a Terraform
// state. It has the form LINEAGE.NUMBER. A replacement of the resource keeps the lineage; a
// resource of another state that adopts or imports the object starts a new one. Objects without a
// claim were created by the system, or by clients without claims.
//
// The lineage begins with the UID of the object, and the number is a revision of the store, which a restore never
// reuses. So a client can tell a claim that a restore has undone from one that another state has ended.
type Claim string

// NewClaim returns the claim of a new lineage for an object, at a revision of the store.
func NewClaim(m *Meta, revision int64) Claim {
	return Claim(m.UID + "-" + NewUID()[:8]).Next(max(revision, m.Claim.number()+1))
}

// Next returns the claim of the resource that replaces the holder of c, at a revision of the store.
func (c Claim) Next(revision int64) Claim {
	return Claim(c.lineage() + "." + strconv.FormatInt(max(revision, c.number()+1), 10))
}

// IsAheadOf reports whether c was given after the claim that an object has, or to an object that now has none.
// That is the case after the restore of an earlier snapshot.
func (c Claim) IsAheadOf(m *Meta) bool {
	if m.Claim == "" {
		return strings.HasPrefix(string(c), m.UID+"-")
	}

	return c.number() > m.Claim.number()
}

func (c Claim) lineage() string {
	lineage, _, _ := strings.Cut(string(c), ".")
	return lineage
}

// number returns the number of the claim, or 0 if it has none.
func (c Claim) number() int64 {
	_, number, _ := strings.Cut(string(c), ".")
	n, _ := strconv.ParseInt(number, 10, 64)

	return n
}

// Superseded returns a claim of the same lineage that no object has. A state stores it instead
// of c after the object got a later claim.
func (c Claim) Superseded() Claim { return Claim(c.lineage() + ".0") }

// IsRelated reports whether c and other have the same lineage, so that their resources belong
// to the same state.
func (c Claim) IsRelated(other Claim) bool { return c.lineage() == other.lineage() }

// Replacement is the note of a plan that replaces the resource which manages an object. Terraform
// passes no information about the previous resource to the creation of its replacement, so the
// plan leaves this for the apply. It is not a part of the object, and no deletion reads it.
type Replacement struct {
	Claim       Claim     `json:"claim" doc:"Claim that the object has. The note ends when the object gets another one."`
	Fingerprint string    `json:"fingerprint" doc:"Identifies the planned resource. The client computes and compares it."`
	At          time.Time `json:"at,omitzero" readOnly:"true" doc:"When the replacement was last planned. The note ends after 7 days."`
}

// ReplacementTTL is how long a Replacement is valid.
const ReplacementTTL = 7 * 24 * time.Hour

// Replacements are the valid notes for one object.
type Replacements struct {
	Items []Replacement `json:"items" doc:"Planned replacements, oldest first."`
}
