package api

import (
	"strings"
)

// TrustPart is the status part of routes that has a TrustStatus.
const TrustPart = "trust"

// TrustUse is a reference of a route to the users of basic auth, or to certificate authorities. The edges, which are
// the HTTP proxies on the nodes, need these to verify clients and backends.
type TrustUse struct {
	Ref string // name/key for certificate authorities, and the name of a secret for users
	At  string // field with the reference, such as defaults.auth.basic_secret
	// IsCA is set for certificate authorities, which are in a secret or a config. Users are in a secret.
	IsCA bool
}

// Sources returns the objects in which the reference is looked up, in that order, such as secret/users.
func (u TrustUse) Sources() []string {
	name, _, _ := ContentKey(u.Ref)
	if u.IsCA {
		return []string{secretPrefix + name, configPrefix + name}
	}

	return []string{secretPrefix + name}
}

// TrustUses returns the references of a route to users and certificate authorities, in a fixed order. Whatever is
// listed here reaches the edges, follows its secret or config, and is reported if it is missing.
func (s RouteSpec) TrustUses() (uses []TrustUse) {
	add := func(use TrustUse) {
		if use.Ref != "" {
			uses = append(uses, use)
		}
	}

	add(TrustUse{Ref: Deref(Deref(s.TLS).Clients).CA, At: "tls.clients.ca", IsCA: true})

	all := s.listSettings()
	for _, at := range sortedKeys(all) {
		add(TrustUse{Ref: Deref(all[at].Auth).BasicSecret, At: at + ".auth.basic_secret"})
		add(TrustUse{Ref: Deref(all[at].Verify).CA, At: at + ".verify.ca", IsCA: true})
	}

	return uses
}

// checkTrustKey requires a key of a config or secret. It refuses a version (@), because edges follow the latest one.
func checkTrustKey(ref string) error {
	if !isKeyReference(ref) || strings.Contains(ref, "@") {
		return newReferenceError("name/key without a version, such as trust/ca.crt; a config works, too")
	}

	return nil
}

// Trust is the response to GET …/routes/{name}/trust, which only edges may request. It has no other parts of
// the secrets than bcrypt hashes and certificates. A reference that cannot be used is missing.
type Trust struct {
	Version string                       `json:"version,omitempty" doc:"Identifies the versions of the secrets and configs."`
	Users   map[string]map[string]string `json:"users,omitempty" doc:"bcrypt hashes, by reference and user."`
	CAs     map[string]string            `json:"cas,omitempty" doc:"Certificates as PEM, by reference."`
}

// TrustProblem says why a reference of a route cannot be used, or only in part.
type TrustProblem struct {
	Cause
	At     string // field with the reference
	Source Ref    // secret or config
	Fix    string
}

// TrustStatus describes the secrets and configs with the users and certificate authorities of a route.
type TrustStatus struct {
	Version string `json:"version,omitempty" doc:"Changes with each of them, and reveals nothing about their values. Edges then fetch them again."`
	Reason  Reason `json:"reason,omitempty" doc:"Why one of them cannot be used."`
	Message string `json:"message,omitempty" doc:"The reason for people."`
}

// ReasonTrustInvalid is why a route refuses clients if its secret or config has no usable users or certificates.
const ReasonTrustInvalid Reason = "trust_invalid"
