package api

import (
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

// MaskName returns the name of a secret that does not exist, for a message. A token in hexadecimal, or the start of a
// password such as k3x9q/Zt7PLm2vB8, is a valid name. Nearly all such values have a digit, and few names do.
func MaskName(name string) string {
	if strings.ContainsAny(name, "0123456789") {
		return "(name hidden)"
	}

	return name
}
