package pki

import (
	"bytes"
	"crypto/x509"
	"net/url"
	"slices"
	"strconv"
)

// Machine is one boot of a machine at one address. Copies of a disk have the same key, but they
// are different machines.
type Machine struct {
	Boot    string `json:"boot,omitempty"` // ID that changes with every boot
	Address string `json:"address,omitempty"`
	MAC     string `json:"mac,omitempty"` // of the link with the address, if it has one; a reboot keeps it
}

func (m Machine) String() string { return m.Address + " (boot " + m.Boot + ")" }

// Holder is the machine for which the certificate of a node was issued.
type Holder struct {
	Machine

	// Serial grows with each certificate of a node, also after a restore. It orders them without a clock.
	Serial int64 `json:"serial"`
}

// holderScheme is the scheme of the URI that names the holder in a certificate.
const holderScheme = "clusterd"

func (h Holder) encode() []*url.URL {
	if h == (Holder{}) {
		return nil
	}

	query := url.Values{
		"boot":    {h.Boot},
		"address": {h.Address},
		"mac":     {h.MAC},
		"serial":  {strconv.FormatInt(h.Serial, 10)},
	}

	return []*url.URL{{Scheme: holderScheme, Host: "holder", RawQuery: query.Encode()}}
}

// Credential is the identity of a member, as its certificate states it.
type Credential struct {
	ID     ID
	Holder Holder // zero if the certificate names none
	Key    string // hex SHA-256 of the public key
}

// ReadCredential returns the content of a certificate. It verifies nothing.
func ReadCredential(c *x509.Certificate) Credential {
	id, _ := parseID(c) // callers compare the role and look up the name
	credential := Credential{ID: id, Key: hashPublicKey(c)}

	if len(c.URIs) == 0 || c.URIs[0].Scheme != holderScheme {
		return credential
	}

	query := c.URIs[0].Query()
	credential.Holder.Boot = query.Get("boot")
	credential.Holder.Address = query.Get("address")
	credential.Holder.MAC = query.Get("mac")
	credential.Holder.Serial, _ = strconv.ParseInt(query.Get("serial"), 10, 64) // 0 is older than all others

	return credential
}

// ReadRequestKey returns the Credential.Key that a certificate for a request (PEM) will have. It fails if
// the CA would not sign the request.
func ReadRequestKey(csr []byte) (string, error) {
	req, err := parseRequest(csr)
	if err != nil {
		return "", err
	}

	return hashKey(req.RawSubjectPublicKeyInfo), nil
}

// IsSignedBy reports whether one of the authorities in a PEM bundle has signed the first certificate of a
// chain, directly or through the authorities that follow in the chain, newest first. It ignores all dates.
func IsSignedBy(chain []*x509.Certificate, bundle []byte) bool {
	var roots []*x509.Certificate
	for _, der := range splitCerts(bundle) {
		if root, err := x509.ParseCertificate(der); err == nil {
			roots = append(roots, root)
		}
	}

	current := chain[0]
	isParent := func(parent *x509.Certificate) bool {
		return bytes.Equal(current.RawIssuer, parent.RawSubject) && current.CheckSignatureFrom(parent) == nil
	}

	for _, next := range chain[1:] {
		if slices.ContainsFunc(roots, isParent) {
			return true
		}

		// An authority can be in the chain both self-signed and cross-signed. Only the second leads to an earlier one.
		isSelfSigned := bytes.Equal(next.RawIssuer, next.RawSubject)
		if !isSelfSigned && isParent(next) {
			current = next
		}
	}

	return slices.ContainsFunc(roots, isParent)
}
