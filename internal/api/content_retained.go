package api

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// Data outlives the objects that declare it, so its keys must, too. A Content that is no version retains them until a
// user deletes it, or its namespace ends (decision 6). There is at most one for each name of a secret or volume.

// Prefixes of ContentSpec.Of for retained values.
const (
	retainedPrefix  = "retained/"  // values that have left a secret
	passwordsPrefix = "passwords/" // passwords of the backups of a volume
)

// NewRetainedContent returns the name and the empty spec of the Content that retains values for a secret or a volume.
func NewRetainedContent(owner Ref) (name string, spec ContentSpec) {
	spec.Of = retainedPrefix + owner.Name
	if owner.Kind == Volumes.Name {
		spec.Of = passwordsPrefix + owner.Name
	}

	// The values change, but the name must not. The hash only tells long names apart.
	spec.Hash = fmt.Sprintf("%.8x", sha256.Sum256([]byte(spec.Of)))
	if len(spec.Of) > maxContentPrefix {
		return ContentName(spec.Of, spec.Hash), spec
	}

	return strings.Replace(spec.Of, "/", "-", 1), spec
}

// IsRetained reports whether o is a Content that retains values, which no controller removes from an active namespace.
func IsRetained(o Any) bool {
	c, isContent := o.(*Content)
	if !isContent || c == nil {
		return false
	}

	return strings.HasPrefix(c.Spec.Of, retainedPrefix) || strings.HasPrefix(c.Spec.Of, passwordsPrefix)
}
