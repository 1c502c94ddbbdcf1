package provision

import (
	"encoding/base64"
	"errors"
	"net/url"
	"regexp"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

const (
	// SourceList is the file that names the repository of clusterd's packages. Upgrades use no other.
	SourceList = "/etc/apt/sources.list.d/clusterd.sources"
	// LocalRepository is the directory for packages that are copied to a machine. They have no signature, so only
	// root may write it.
	LocalRepository = "/var/lib/clusterd/packages"
	// LocalScheme starts the address of a directory in SourceList. Unlike with file:, apt keeps its own copy of a
	// package, which a rollback can rely on.
	LocalScheme = "copy:"
	// LocalURI is the address of LocalRepository in SourceList.
	LocalURI = LocalScheme + LocalRepository
)

// Repository is a signed apt repository. The zero value is LocalRepository, which must have packages.
type Repository struct {
	URL string // see CheckRepositoryURL
	Key []byte // see DecodeKey
}

// IsLocal reports whether the repository is LocalRepository.
func (r Repository) IsLocal() bool { return r.URL == "" && r.Key == nil }

var urlPattern = regexp.MustCompile(`^https?://[A-Za-z0-9._~:/%+\[\]-]+$`)

// CheckRepositoryURL returns an error unless text is an HTTP or HTTPS URL without credentials and query.
// The error does not quote text, which may have a password.
func CheckRepositoryURL(text string) error {
	parsed, err := url.Parse(text)
	if err != nil || parsed.Hostname() == "" || !urlPattern.MatchString(text) {
		return errors.New("must be an HTTP or HTTPS URL without credentials, query and spaces, " +
			"such as https://releases.example.com/apt")
	}

	return nil
}

// DecodeKey returns the binary keyring of an OpenPGP public key, which is ASCII-armored or in base64. It checks
// only the type of the first packet: apt judges the rest. The error does not quote text, which may be a private key.
func DecodeKey(text string) ([]byte, error) {
	text = strings.TrimSpace(textfile.Normalize([]byte(text)))

	keyring, err := base64.StdEncoding.DecodeString(removeArmor(text))
	if err != nil || len(keyring) == 0 || !isPublicKeyHeader(keyring[0]) {
		return nil, errors.New(`must be an OpenPGP public key: filebase64("clusterd.gpg") for a binary keyring, ` +
			`or file("clusterd.asc") for one armored block`)
	}

	return keyring, nil
}

// DecodeKeyFile is DecodeKey for the content of a file, which is ASCII-armored or binary.
func DecodeKeyFile(content []byte) ([]byte, error) {
	if len(content) > 0 && isPublicKeyHeader(content[0]) {
		return content, nil
	}

	return DecodeKey(string(content))
}

// armorPattern matches an armored public key, and captures its base64 without headers and checksum: RFC 9580,
// section 6.2.
var armorPattern = regexp.MustCompile(`^-----BEGIN PGP PUBLIC KEY BLOCK-----\s+(?:.+: .*\n)*` +
	`([A-Za-z0-9+/\s]+=*)\s+(?:=\S{4}\s+)?-----END PGP PUBLIC KEY BLOCK-----$`)

// removeArmor returns the base64 of an armored public key. It returns any other text unchanged.
func removeArmor(text string) string {
	match := armorPattern.FindStringSubmatch(text)
	if match == nil {
		return text
	}

	return strings.Join(strings.Fields(match[1]), "")
}

// isPublicKeyHeader reports whether a packet that starts with this byte is a public key: RFC 9580, section 4.2.
func isPublicKeyHeader(first byte) bool {
	const (
		header       = 0xc6
		legacyHeader = 0x98
		legacyLength = 0x03 // bits with the type of the length
	)

	return first == header || first&^legacyLength == legacyHeader
}
