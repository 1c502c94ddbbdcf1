// Package credentials decides with which cluster and as whom the CLI, the console and the provider work. Flags and
// attributes come first, then environment variables, then the named clusters of clusterd login.
//
// Invariants:
//   - A stored token is sent only to the address with which it was stored.
//   - A cluster that a flag or an attribute names gets no address, token or CA of the environment.
package credentials

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/pemfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// Environment variables.
const (
	EnvAddress = "CLUSTERD_ADDR"
	EnvToken   = "CLUSTERD_TOKEN"
	EnvCA      = "CLUSTERD_CACERT" // a file, or the certificate itself
	EnvCluster = "CLUSTERD_CLUSTER"
	EnvLogin   = "CLUSTERD_LOGIN"
	EnvFile    = "CLUSTERD_CREDENTIALS_FILE"
)

// DevEnvHint is the command that sets the environment for a local cluster.
const DevEnvHint = `eval "$(clusterd dev env)"`

// Errors for settings that nothing provides.
var (
	ErrNoAddress = errors.New(EnvAddress + " is not set: set it to https://host:port of a server, " +
		"or run clusterd login https://host:port; for a local cluster run " + DevEnvHint)
	ErrNoToken = errors.New(EnvToken + " is not set: set it to a user token, or run clusterd login; " +
		"for a local cluster run " + DevEnvHint)
)

// Settings are the values of flags or attributes. All may be empty.
type Settings struct {
	Cluster       string
	Address       string
	Token         string
	Login         string
	CACertificate string // PEM
	CAFile        string
}

// Setting names one of Settings like the provider's attribute.
type Setting string

// The settings.
const (
	SettingCluster       Setting = "cluster"
	SettingAddress       Setting = "address"
	SettingToken         Setting = "token"
	SettingLogin         Setting = "login"
	SettingCACertificate Setting = "ca_certificate"
	SettingCAFile        Setting = "ca_file"
)

// Error is an error in a setting, or in the environment variable that replaces it.
type Error struct {
	Setting Setting
	Err     error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// getenv returns an environment variable that describes a cluster, unless the settings name another one.
func (s Settings) getenv(name string) string {
	if s.Cluster != "" {
		return ""
	}

	return os.Getenv(name)
}

// devCluster returns the name of the local cluster that clusterd dev env has selected, or "".
// It counts only together with the address that the same command has set. Any other address may be another cluster.
func (s Settings) devCluster() string {
	if s.Address != "" || s.getenv(EnvAddress) == "" {
		return ""
	}

	return s.getenv(client.EnvDevCluster)
}

// Connection is a cluster with the credentials for it.
type Connection struct {
	// Name is the name under which clusterd login has stored the cluster. Only Resolve sets it, if there is one.
	Name string
	// Config has addresses, TLS and credentials.
	Config client.Config
	// CA has the trusted certificates in PEM format. Empty means the system's authorities.
	CA []byte

	session *Session // nil unless the process logs in by itself
}

// Resolve returns the connection for the settings, or an *Error. It adds to base, and sends no request.
func Resolve(s Settings, base client.Config) (*Connection, error) {
	name, stored, err := s.FindCluster()
	if err != nil {
		return nil, err
	}

	conn, err := s.Connect(stored, base)
	if err != nil {
		return nil, err
	}

	conn.Name = name
	token := cmp.Or(s.Token, s.getenv(EnvToken))

	// Any token wins over a login in the environment. Unlike a token, the name of a login is no credential of one
	// cluster, so it also applies to a named cluster.
	login := s.Login
	if token == "" {
		login = cmp.Or(login, os.Getenv(EnvLogin))
	}

	// A login exchanges an OIDC ID token, such as that of a CI job, for a token of the cluster. Without an ID token, as
	// on a laptop, the same configuration works with the user's own token.
	switch idToken := FindIDToken(); {
	case s.Token != "" && s.Login != "":
		return nil, &Error{SettingLogin, errors.New("set token or login, not both")}
	case login != "" && idToken != nil:
		anonymous, err := client.New(conn.Config)
		if err != nil {
			return nil, &Error{SettingAddress, err}
		}

		conn.session = NewSession(anonymous, login, idToken)
		conn.Config.Tokens = conn.session.Token
	case token != "":
		if conn.Config.Token, err = textfile.DecodeValue(token); err != nil {
			return nil, &Error{SettingToken, fmt.Errorf("invalid token: %w", err)}
		}
	case stored.Token != "":
		conn.Config.Tokens = newStoredSource(name, stored)
	case login != "":
		return nil, &Error{SettingLogin, fmt.Errorf("login %s: %w", login, ErrNoIDToken)}
	case name != "":
		return nil, &Error{
			SettingToken,
			fmt.Errorf("you are not logged in to %s: run %s", name, stored.loginHint(name)),
		}
	default:
		return nil, &Error{SettingToken, ErrNoToken}
	}

	return conn, nil
}

// FindCluster returns the selected cluster, or an *Error. For an address that no named cluster has, the name is
// empty, and the cluster has only that address.
func (s Settings) FindCluster() (name string, c Cluster, err error) {
	if s.Cluster != "" && s.Address != "" {
		return "", c, &Error{SettingCluster, errors.New("set a cluster or an address, not both")}
	}

	address := cmp.Or(s.Address, s.getenv(EnvAddress))

	// An unreadable file is no error if address and token are given, because it could only add the CA.
	file, err := Load()
	if hasToken := cmp.Or(s.Token, s.getenv(EnvToken)) != ""; err != nil && address != "" && hasToken {
		return "", Cluster{Address: address}, nil
	}

	if err != nil {
		return "", c, &Error{SettingCluster, err}
	}

	name = cmp.Or(s.Cluster, os.Getenv(EnvCluster))

	if address != "" {
		name = file.FindAddress(address, name)
		c = file.Clusters[name]
		c.Address = address

		return name, c, nil
	}

	if s.Token == "" { // a configuration with its own token does not mean whichever cluster is current
		name = cmp.Or(name, file.Current)
	}

	if name == "" {
		return "", c, &Error{SettingAddress, ErrNoAddress}
	}

	if c, err = file.Get(name); err != nil {
		return "", c, &Error{SettingCluster, err}
	}

	return name, c, nil
}

// Connect returns a connection to a cluster without credentials, or an *Error. A CA of the settings or the
// environment replaces that of the cluster.
func (s Settings) Connect(c Cluster, base client.Config) (*Connection, error) {
	ca, err := s.ReadCA()
	if err != nil {
		return nil, err
	}

	if len(ca) == 0 {
		ca = []byte(c.CACertificate)
	}

	base.Addresses = splitAddress(c.Address)
	base.DevCluster = s.devCluster()
	base.TLS = &tls.Config{MinVersion: tls.VersionTLS13}

	if len(ca) > 0 {
		base.TLS.RootCAs = x509.NewCertPool()
		base.TLS.RootCAs.AppendCertsFromPEM(ca) // a damaged one trusts nobody
	}

	return &Connection{Config: base, CA: ca}, nil
}

// ReadCA returns the CA certificates of the settings or the environment in PEM format, or an *Error. They are empty
// if none are set.
func (s Settings) ReadCA() (ca []byte, err error) {
	if s.CACertificate != "" && s.CAFile != "" {
		return nil, &Error{SettingCACertificate, errors.New("set ca_certificate or ca_file, not both")}
	}

	setting := SettingCACertificate
	value := cmp.Or(s.CACertificate, s.CAFile, s.getenv(EnvCA))
	ca = []byte(value)

	if isFile := s.CACertificate == "" && value != "" && !strings.Contains(value, "-----BEGIN"); isFile {
		setting = SettingCAFile
		ca, err = os.ReadFile(value)
	}

	switch {
	case errors.Is(err, fs.ErrNotExist) && s.CAFile == "" && s.devCluster() != "": // clusterd dev down removes the file
		return nil, &Error{setting, client.DevClusterGone(s.devCluster(), os.Getenv(EnvAddress))}
	case err != nil:
		return nil, &Error{setting, fmt.Errorf("read the CA certificate: %w", err)}
	case value == "":
		return nil, nil
	}

	authorities, err := pemfile.ReadAuthorities(string(ca))
	if err != nil {
		return nil, &Error{setting, fmt.Errorf("%w; use the ca.crt in a server's data directory", err)}
	}

	return []byte(authorities), nil
}

// Close ends the login that the process has made by itself, if there is one.
func (c *Connection) Close(ctx context.Context) {
	if c.session != nil {
		c.session.Close(ctx)
	}
}

// newStoredSource returns the token of a named cluster. If that is refused, it reads the file again, so a console
// that stays open continues after the next login.
func newStoredSource(name string, c Cluster) client.TokenSource {
	var token atomic.Pointer[string]
	token.Store(&c.Token)

	return func(_ context.Context, rejected string) (string, error) {
		if current := *token.Load(); current != rejected {
			return current, nil
		}

		if file, err := Load(); err == nil {
			// The name may stand for another cluster by now, whose token must not go to this address.
			if now := file.Clusters[name]; now.HasAddress(c.Address) && now.Token != "" && now.Token != rejected {
				token.Store(&now.Token)
				return now.Token, nil
			}
		}

		what := "is no longer valid"
		if !c.ExpiresAt.IsZero() && time.Now().After(c.ExpiresAt) {
			what = "has expired"
		}

		return "", api.Errorf(api.Unauthenticated, "your login to %s %s: run %s", name, what, c.loginHint(name))
	}
}

// loginHint returns the command that stores a new token for the cluster.
func (c Cluster) loginHint(name string) string {
	command := "clusterd login --cluster " + name
	if c.Login == "" {
		command += " --token-stdin"
	}

	return command
}
