// Package cloudinit writes the user data with which a new machine installs nodeagent and joins a cluster.
//
// Invariant: no value can change the structure of the YAML, the HCL or the shell script that contains it.
// Render accepts only values without quotes, spaces, line breaks and dollar signs, so it needs no escapes.
package cloudinit

import (
	_ "embed"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// MaxSize is the limit of user data in bytes. It is that of AWS, the lowest among the large clouds.
const MaxSize = 16 << 10

// Config is what a machine needs to join.
type Config struct {
	Machine       string // name of the node
	Token         pki.JoinToken
	Servers       []string // see NormalizeServers
	RepositoryURL string   // see CheckRepositoryURL
	RepositoryKey string   // see DecodeKey
	Version       string   // see CheckVersion
}

//go:embed user-data.yaml
var userData string

// Render returns the cloud-config of a machine. It returns an error if a value is invalid, or if the text has
// MaxSize bytes or more.
func Render(c Config) (string, error) {
	servers, serversErr := NormalizeServers(c.Servers)
	key, keyErr := DecodeKey(c.RepositoryKey)

	var errs api.Errors
	errs.Add("machine", api.CheckName(c.Machine))
	errs.Add("servers", serversErr)
	errs.Add("repository_url", CheckRepositoryURL(c.RepositoryURL))
	errs.Add("repository_key", keyErr)
	errs.Add("version", CheckVersion(c.Version))

	if err := errs.Err(); err != nil {
		return "", err
	}

	var text strings.Builder

	err := template.Must(template.New("user data").Parse(userData)).Execute(&text, map[string]string{
		"Machine": c.Machine,
		"Token":   c.Token.Reveal(),
		"Servers": strings.Join(servers, ","),
		"URL":     c.RepositoryURL,
		"Key":     base64.StdEncoding.EncodeToString(key),
		"Version": debversion.Convert(c.Version),
	})
	if err != nil {
		return "", fmt.Errorf("write the user data: %w", err)
	}

	if text.Len() >= MaxSize {
		return "", fmt.Errorf("the user data must have less than %d bytes, got %d: "+
			"export repository_key with gpg --export-options export-minimal", MaxSize, text.Len())
	}

	return text.String(), nil
}

var hostPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// NormalizeServers returns addresses as host:port. Each may have the prefix https://, and may lack the port.
// One must be a name or an IPv4 address, because a node takes its own address from the route to it.
func NormalizeServers(addresses []string) (servers []string, err error) {
	for _, address := range addresses {
		server := hostport.NormalizeServer(address)
		if !isServerAddress(server) {
			return nil, fmt.Errorf(
				"must have hosts with an optional port, such as 10.0.0.1, s1.example.com:7443 or [fd00::1]:7443, got %q",
				address,
			)
		}

		servers = append(servers, server)
	}

	mayHaveIPv4 := func(server string) bool { return !strings.HasPrefix(server, "[") }
	if !slices.ContainsFunc(servers, mayHaveIPv4) {
		return nil, fmt.Errorf("must have a DNS name or an IPv4 address, because nodes need IPv4, got %q", addresses)
	}

	return servers, nil
}

// isServerAddress reports whether address is a DNS name or an IP address without a zone, and a port.
func isServerAddress(address string) bool {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}

	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return false
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Zone() == ""
	}

	return hostPattern.MatchString(host)
}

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
	keyring, err := base64.StdEncoding.DecodeString(removeArmor(strings.TrimSpace(text)))
	if err != nil || len(keyring) == 0 || !isPublicKeyHeader(keyring[0]) {
		return nil, errors.New(`must be an OpenPGP public key: filebase64("clusterd.gpg") for a binary keyring, ` +
			`or file("clusterd.asc") for one armored block`)
	}

	return keyring, nil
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

var versionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.+~-]*$`)

// CheckVersion returns an error unless version can be that of clusterd, or of its Debian package.
func CheckVersion(version string) error {
	if !versionPattern.MatchString(version) {
		return fmt.Errorf("must be a version of nodeagent, such as 0.1.0 or 0.1.0-rc1, got %q", version)
	}

	return nil
}
