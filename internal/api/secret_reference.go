package api

import (
	"cmp"
	"fmt"
	"strings"
)

// The usual mistake with a field that refers to a secret is to put the value there. Terraform hides a sensitive value
// in its plan, but prints the messages of a provider as they are, and pipelines post them to pull requests.

// newReferenceError returns the error for an invalid reference to a secret. form describes a valid one. It has no
// parameter for the invalid text, which may be the value.
func newReferenceError(form string) error {
	return fmt.Errorf("takes a reference to a secret, not its value: put the value into a clusterd_secret, and use %s",
		form)
}

// checkSecretName requires that name is empty, or can be that of a secret.
func checkSecretName(name string) error {
	if name != "" && CheckName(name) != nil {
		return newReferenceError("its name")
	}

	return nil
}

// MaskName returns the name of a secret or key that does not exist, for a message. A token in hexadecimal, or the start
// of a password such as k3x9q/Zt7PLm2vB8, is a valid name. Nearly all such values have a digit in a long word, or in
// their only one. Names such as s3 and oauth2-proxy do not.
func MaskName(name string) string {
	longestWord := len("db2")
	if strings.ContainsAny(name, "-_.") {
		longestWord = len("route53")
	}

	for word := range strings.FieldsFuncSeq(name, func(r rune) bool { return strings.ContainsRune("-_./", r) }) {
		if len(word) > longestWord && strings.ContainsAny(word, "0123456789") {
			return "(name hidden)"
		}
	}

	return name
}

// SecretRef names a secret that may be in another namespace. It is an object, because the text a/b means a secret and
// its key everywhere else.
type SecretRef struct {
	Name      string `json:"name" doc:"Name of the secret."`
	Namespace string `json:"namespace,omitempty" doc:"Namespace of the secret. Only backups have a default: the namespace of the volume."`
}

// String returns name or namespace/name, for people.
func (s SecretRef) String() string {
	if s.Namespace == "" {
		return s.Name
	}

	return s.Namespace + "/" + s.Name
}

// Resolve returns the secret that an object in a namespace means. Objects without a namespace pass "".
func (s SecretRef) Resolve(namespace string) Ref {
	return Secrets.Ref(cmp.Or(s.Namespace, namespace), s.Name)
}

// validate requires a name.
func (s SecretRef) validate() error {
	if s == (SecretRef{}) {
		return ErrRequired
	}

	var errs Errors
	if CheckName(s.Name) != nil {
		errs.Add("name", newReferenceError("its name, without a namespace or a key"))
	}

	if s.Namespace != "" && CheckName(s.Namespace) != nil {
		errs.Add("namespace", newReferenceError("its namespace"))
	}

	return errs.Err()
}

// validateClusterWide is validate for the settings of the cluster, which have no namespace of their own.
func (s SecretRef) validateClusterWide() error {
	var errs Errors
	errs.Add("", s.validate())

	if s.Name != "" && s.Namespace == "" {
		errs.Add("namespace", ErrRequired)
	}

	return errs.Err()
}
