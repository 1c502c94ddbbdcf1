// Package sshdial reaches the API of a server through the system's ssh, so that the user's keys, agent, known hosts
// and jump hosts work. It only forwards a port: TLS and tokens apply as without it, and the account needs no shell.
package sshdial

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
)

const prefix = "ssh://"

// Address is an address of the form ssh://[user@]host[:port][/host:port].
type Address struct {
	user, host, port string // empty: as in ~/.ssh/config
	api              string // host:port of the API, as that machine sees it
}

// IsAddress reports whether text is meant as an Address.
func IsAddress(text string) bool { return strings.HasPrefix(text, prefix) }

// plainWord matches what is neither an option, nor special in the shell of a ProxyCommand (CVE-2023-51385). An address
// may come from somebody else's Terraform configuration.
var plainWord = regexp.MustCompile(`^([\w:\[][\w.:@+\]-]*)?$`)

// Parse reads an address. Its error contains no password.
func Parse(text string) (Address, error) {
	const form = "an SSH address has the form ssh://[user@]host[:port]"

	u, err := url.Parse(text)
	if err != nil {
		return Address{}, errors.New(form)
	}

	a := Address{
		user: u.User.Username(),
		host: u.Hostname(),
		port: u.Port(),
		api:  hostport.WithPort(cmp.Or(strings.Trim(u.Path, "/"), "127.0.0.1"), hostport.APIPort),
	}

	_, hasPassword := u.User.Password()
	isPlain := plainWord.MatchString(a.user) && plainWord.MatchString(a.host) && plainWord.MatchString(a.api)

	if !IsAddress(text) || a.host == "" || hasPassword || !isPlain || strings.ContainsAny(text, "?#") {
		return Address{}, fmt.Errorf("%s, got %q", form, u.Redacted())
	}

	return a, nil
}

// FormatAddress returns the address of the server on a destination of ssh, such as root@203.0.113.1.
func FormatAddress(destination string) string {
	if IsAddress(destination) {
		return strings.TrimRight(destination, "/")
	}

	at := strings.LastIndex(destination, "@") + 1
	user, host := destination[:at], destination[at:]

	if strings.Contains(host, ":") && net.ParseIP(host) != nil {
		host = "[" + host + "]"
	}

	return prefix + user + host
}

// ID returns a short name for the address, which fits into host names and file names.
func (a Address) ID() string {
	return fmt.Sprintf("ssh-%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", a)))
}
