package pki

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"strings"
)

// idLength is how many hex digits of a hash identify a key.
const idLength = 8

// AuthorityIDs returns short IDs of the authorities in a PEM text, in their order,
// separated by commas. Each ID is the beginning of the pin.
func AuthorityIDs(bundle []byte) string {
	var ids []string
	for _, der := range splitCerts(bundle) {
		if c, err := x509.ParseCertificate(der); err == nil {
			ids = append(ids, hashPublicKey(c)[:idLength])
		}
	}

	return strings.Join(ids, ",")
}

// KeyIDs returns short IDs of secret keys, in their order, separated by commas. An ID
// reveals nothing about a key: keys are random, and the hash is truncated.
func KeyIDs(secrets [][]byte) string {
	ids := make([]string, len(secrets))
	for i, k := range secrets {
		sum := sha256.Sum256(k)
		ids[i] = hex.EncodeToString(sum[:])[:idLength]
	}

	return strings.Join(ids, ",")
}
