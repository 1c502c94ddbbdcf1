package pki

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"time"
)

// Role is the role of a certificate's holder.
type Role string

// Roles of certificates.
const (
	Server Role = "server"
	Node   Role = "node"
)

// ServerName is a DNS name in every server's certificate. Members verify it instead of the
// address, so servers can be reached at any address.
const ServerName = "server.clusterd.internal"

// ID is the identity in a certificate. Its common name is "node:w1", for example.
type ID struct {
	Role Role
	Name string
}

func (id ID) String() string { return string(id.Role) + ":" + id.Name }

// Validate returns an error for an unknown role or an invalid name.
func (id ID) Validate() error {
	switch id.Role {
	case Server, Node:
	default:
		return fmt.Errorf("identity %s: the role must be server or node, got %q", id, id.Role)
	}

	isInvalid := func(r rune) bool { return !isLower(r) && !isDigit(r) && r != '-' && r != '.' }
	if id.Name == "" || len(id.Name) > 63 || strings.ContainsFunc(id.Name, isInvalid) {
		return fmt.Errorf("identity %s: the name must have 1 to 63 characters of a-z, 0-9, '-' and '.'", id)
	}

	return nil
}

func isLower(r rune) bool { return 'a' <= r && r <= 'z' }
func isUpper(r rune) bool { return 'A' <= r && r <= 'Z' }
func isDigit(r rune) bool { return '0' <= r && r <= '9' }

func parseID(c *x509.Certificate) (ID, bool) {
	role, name, ok := strings.Cut(c.Subject.CommonName, ":")
	id := ID{Role: Role(role), Name: name}

	return id, ok && id.Validate() == nil
}

// IssuedAt returns when c was signed. That is after NotBefore, see clockSkew.
func IssuedAt(c *x509.Certificate) time.Time {
	// Certificates are backdated by a tenth of their lifetime, at most by clockSkew. A
	// tenth of the lifetime is an eleventh of the whole validity.
	return c.NotBefore.Add(min(clockSkew, c.NotAfter.Sub(c.NotBefore)/11))
}

// IdentifyPeer returns the identity of the client of a connection that Identity.ServerTLS
// accepted. ok is false without a verified client certificate.
func IdentifyPeer(cs *tls.ConnectionState) (role Role, name string, ok bool) {
	if cs == nil || len(cs.VerifiedChains) == 0 {
		return "", "", false
	}

	id, ok := parseID(cs.VerifiedChains[0][0])
	if !ok {
		return "", "", false
	}

	return id.Role, id.Name, true
}
