// Package shortname decides which short DNS names, such as db.billing, stand for services. The DNS server of pods and
// clusterd why must agree about that.
package shortname

import (
	"slices"

	"golang.org/x/net/publicsuffix"
)

// privateDomains are top-level domains that are reserved, or common in private networks.
var privateDomains = []string{
	"alt", "corp", "example", "home", "internal", "intranet", "invalid", "lan", "local", "localdomain", "localhost",
	"private", "test",
}

// IsForeign reports whether a name with this last label may belong to somebody outside the cluster, and so stands for
// no service. Only the pods of a namespace itself can always omit svc.
func IsForeign(label, ownNamespace string) bool {
	if label == ownNamespace {
		return false
	}

	_, isPublic := publicsuffix.PublicSuffix(label)
	_, hasPublicChild := publicsuffix.PublicSuffix("co." + label) // the list has some countries only so, such as za

	return isPublic || hasPublicChild || slices.Contains(privateDomains, label)
}
