package api

import (
	"cmp"
	"strconv"
	"strings"
	"time"
)

// Claim identifies the resource that manages an object, such as a resource in a Terraform
// state. It has the form LINEAGE.NUMBER. A replacement of the resource gets the next number; a
// resource of another state that adopts the object starts a new lineage. Objects without a
// claim were created by the system, or by clients without claims.
type Claim string

// Next returns the claim of the resource that replaces the holder of c.
func (c Claim) Next() Claim { return Claim(c.lineage() + "." + strconv.Itoa(c.number()+1)) }

func (c Claim) lineage() string {
	lineage, _, _ := strings.Cut(string(c), ".")
	return lineage
}

// number returns the number of the claim, or 0 if it has none.
func (c Claim) number() int {
	_, number, _ := strings.Cut(string(c), ".")
	n, _ := strconv.Atoi(number)

	return n
}

// Compare compares the numbers of two claims of the same lineage. The result is negative if c
// is earlier than other.
func (c Claim) Compare(other Claim) int { return cmp.Compare(c.number(), other.number()) }

// Superseded returns a claim of the same lineage that no object has. A state stores it instead
// of c after the object got a later claim.
func (c Claim) Superseded() Claim { return Claim(c.lineage() + ".0") }

// IsRelated reports whether c and other have the same lineage, so that their resources belong
// to the same state.
func (c Claim) IsRelated(other Claim) bool { return c.lineage() == other.lineage() }

// Successor announces that a plan replaces the resource that manages an object. Terraform
// passes no information about the previous resource to the creation of its replacement, so the
// plan stores it here for the apply.
type Successor struct {
	Claim  Claim     `json:"claim" doc:"Claim of the resource that will be replaced."`
	Config string    `json:"config" doc:"Fingerprint of the planned configuration, computed and compared by the client. Empty if the replacement is no longer planned."`
	Moves  bool      `json:"moves,omitempty" doc:"The replacement has another address in the state because the resource was renamed. Deleting the resource then leaves the object to its replacement."`
	At     time.Time `json:"at,omitzero" readOnly:"true" doc:"When the replacement was announced."`
}
