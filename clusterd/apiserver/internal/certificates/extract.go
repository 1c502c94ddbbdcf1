package certificates

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"regexp"
	"strings"
	"unicode"
)

// Whoever may write a route can name any secret of its namespace. The functions of this file let only bcrypt hashes
// and certificates pass, so that no password or private key can be sent to the edges, or be guessed through them.

// bcryptRE matches hashes with a cost of at most 12, which takes an edge a quarter of a second.
var bcryptRE = regexp.MustCompile(`^\$2[aby]\$(0[4-9]|1[0-2])\$[./A-Za-z0-9]{53}$`)

// parseUsers adds the users in one value of a secret: the lines of htpasswd, or a hash whose user is the key. It
// returns the number of the first invalid line, or 0.
func parseUsers(key, value string, users map[string]string) (invalid int) {
	if hash := strings.TrimSpace(value); bcryptRE.MatchString(hash) {
		users[key] = hash
		return 0
	}

	for i, line := range strings.Split(value, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}

		user, rest, _ := strings.Cut(line, ":")
		hash, _, _ := strings.Cut(rest, ":") // a comment may follow

		if user == "" || strings.ContainsFunc(user, unicode.IsControl) || !bcryptRE.MatchString(hash) {
			invalid = cmp.Or(invalid, i+1)
			continue
		}

		users[user] = hash
	}

	return invalid
}

// extractCertificates returns the valid certificates in a text as PEM.
func extractCertificates(text string) string {
	var certificates []byte
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			certificates = append(
				certificates,
				pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
		}
	}

	return string(certificates)
}
