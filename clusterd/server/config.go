package server

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
)

// Default ports and networks.
const (
	DefaultPort       = hostport.APIPort
	DefaultPeerPort   = "7444"
	DefaultGossipPort = "7946"
	DefaultPods       = apiserver.DefaultPods
	DefaultServices   = apiserver.DefaultServices
)

// Config configures a server. An empty field has the default in its comment.
type Config struct {
	Name      string   // of this server; default: the host name
	Cluster   string   // name of the cluster, as its users see it; default: none
	DataDir   string   // required
	Listen    string   // host:port of the API; default: port 7443 on all addresses
	Advertise string   // host or host:port at which others reach the API; default: the first address
	Gossip    string   // host:port of gossip, UDP and TCP; default: port 7946 on all addresses
	Peer      string   // port or host:port for replication between servers; default: port 7444
	Hosts     []string // additional names and addresses for the certificate

	// SettingsFile is the file with the settings of the server, if it has one. See ClusterIDPath.
	SettingsFile string

	// Join has host:port of servers of the cluster to join, and JoinToken a token of role server. A server that has
	// already joined ignores the token, and uses Join to find servers whose addresses have changed.
	Join      []string
	JoinToken string

	// Etcd is an external etcd for the cluster's state. Without endpoints, the servers
	// replicate the state among each other.
	Etcd Etcd

	Pods     netip.Prefix // network of the pods; each node gets a /24
	Services netip.Prefix // network of the services' virtual addresses

	// Lease is how long a disconnected node may run stateful pods with on_isolation = stop.
	// Afterwards they can start on another node. Default: 20 s.
	Lease time.Duration

	// Issuer is the URL that the identity tokens of pods name as their issuer. Default: a name
	// of this cluster that no DNS resolves.
	Issuer string

	// AuditLog is the file of the audit log; default: audit.log in DataDir. AuditOff
	// disables it.
	AuditLog string

	Snapshots Snapshots

	// RegistriesDir has the settings for registries, see registry.DefaultDir. Empty: there are
	// none.
	RegistriesDir string
	// Registry resolves image tags to digests. Tests replace it.
	Registry apiserver.Registry `json:"-"`

	// InMemory keeps the cluster's state only in memory. Credentials are still in DataDir.
	// For tests.
	InMemory bool
	// NoSync disables fsync. For tests.
	NoSync bool
	// Level is the newest level of the stored format that the server supports; default:
	// api.Level. For tests.
	Level int

	Log hclog.Logger
}

// withDefaults sets the defaults and returns an error for invalid values.
func (c Config) withDefaults() (Config, error) {
	if c.DataDir == "" {
		return c, errors.New("--data-dir is required")
	}

	if c.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return c, fmt.Errorf("--name is required: %w", err)
		}

		c.Name, _, _ = strings.Cut(strings.ToLower(host), ".")
	}

	if !namePattern.MatchString(c.Name) {
		return c, fmt.Errorf("--name must have lower-case letters, digits and dashes, and start with a letter, got %q",
			c.Name)
	}

	var err error

	c.Listen, err = hostPort("--listen", c.Listen, DefaultPort)
	if err != nil {
		return c, err
	}

	c.Gossip, err = hostPort("--gossip", c.Gossip, DefaultGossipPort)
	if err != nil {
		return c, err
	}

	if !c.Pods.IsValid() {
		c.Pods = netip.MustParsePrefix(DefaultPods)
	}

	if !c.Services.IsValid() {
		c.Services = netip.MustParsePrefix(DefaultServices)
	}

	c.Etcd.Prefix = cmp.Or(c.Etcd.Prefix, DefaultEtcdPrefix)
	if err := c.Etcd.check(); err != nil {
		return c, err
	}

	if err := c.Snapshots.check(c.Etcd); err != nil {
		return c, err
	}

	if err := checkNetworks(c.Pods, c.Services); err != nil {
		return c, err
	}

	c.Lease = cmp.Or(c.Lease, apiserver.LeaseDefault)
	if c.Lease < 5*time.Second || c.Lease > time.Hour {
		return c, fmt.Errorf("--lease must be between 5s and 1h, got %s", c.Lease)
	}

	if c.Issuer != "" {
		if err := api.CheckIssuer(c.Issuer); err != nil {
			return c, fmt.Errorf("--issuer %w", err)
		}
	}

	switch c.AuditLog {
	case "":
		c.AuditLog = filepath.Join(c.DataDir, auditFile)
	case AuditOff:
		c.AuditLog = ""
	}

	c.Level = cmp.Or(c.Level, api.Level)
	if c.Log == nil {
		c.Log = hclog.NewNullLogger()
	}

	return c, nil
}

// ParseNetworks returns the networks of the flags --pods and --services, if a cluster can have them.
func ParseNetworks(podsFlag, servicesFlag string) (pods, services netip.Prefix, err error) {
	pods, podsErr := parseNetwork("--pods", podsFlag)
	services, servicesErr := parseNetwork("--services", servicesFlag)

	return pods, services, cmp.Or(podsErr, servicesErr, checkNetworks(pods, services))
}

func parseNetwork(flag, s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	if err != nil || !p.Addr().Is4() || p != p.Masked() {
		return p, fmt.Errorf("%s must be an IPv4 network such as 10.244.0.0/16, got %q", flag, s)
	}

	return p, nil
}

func checkNetworks(pods, services netip.Prefix) error {
	if pods.Overlaps(services) {
		return fmt.Errorf("--pods %s and --services %s must not overlap", pods, services)
	}

	if err := apiserver.CheckNetworks(pods.String(), services.String()); err != nil {
		return fmt.Errorf("--pods or --services: %w", err)
	}

	return nil
}

var namePattern = regexp.MustCompile(`^[a-z][a-z0-9-]{0,62}$`)

// hostPort returns addr with the default port if it has none. addr may be empty.
func hostPort(flag, addr, port string) (string, error) {
	host, p, err := net.SplitHostPort(addr)
	switch {
	case err == nil && p != "":
		return addr, nil
	case err == nil:
		return net.JoinHostPort(host, port), nil
	case net.ParseIP(addr) != nil || !strings.Contains(addr, ":"):
		return net.JoinHostPort(addr, port), nil
	}

	return "", fmt.Errorf("%s must be host:port, got %q", flag, addr)
}

// getAdvertised returns host:port at which others reach a listener on the address bound, and
// only the host.
func (c Config) getAdvertised(bound string) (addr, host string, err error) {
	listenHost, port, err := net.SplitHostPort(bound)
	if err != nil {
		return "", "", err
	}

	host = c.Advertise
	if h, p, err := net.SplitHostPort(c.Advertise); err == nil {
		host = h
		port = p
	}

	if host == "" {
		host = listenHost
		if net.ParseIP(host).IsUnspecified() {
			host, err = findAddress()
			if err != nil {
				return "", "", err
			}
		}
	}

	return net.JoinHostPort(host, port), host, nil
}

// findAddress returns the machine's first IPv4 address that is not a loopback address.
func findAddress() (string, error) {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return "", fmt.Errorf("--advertise is required: %w", err)
	}

	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
			return n.IP.String(), nil
		}
	}

	return "", errors.New("--advertise is required: this machine has only loopback IPv4 addresses")
}

// getPeerAddress returns host:port at which the other servers reach this server's store. host
// is the host that it advertises for its other ports.
func (c Config) getPeerAddress(host string) (string, error) {
	if c.Peer == "" {
		return net.JoinHostPort(host, DefaultPeerPort), nil
	}

	if !strings.Contains(c.Peer, ":") {
		return net.JoinHostPort(host, c.Peer), nil
	}

	if h, p, err := net.SplitHostPort(c.Peer); err != nil || h == "" || p == "" {
		return "", fmt.Errorf("--peer must be a port or host:port, got %q", c.Peer)
	}

	return c.Peer, nil
}

// isPeerLocal reports whether all servers run on this machine, so the store listens only on
// loopback.
func (c Config) isPeerLocal() bool {
	h, _, err := net.SplitHostPort(c.Peer)
	return err == nil && net.ParseIP(h).IsLoopback()
}

// getCertificateHosts returns the names and addresses for the server's certificate.
func (c Config) getCertificateHosts(advertised string) []string {
	out := append([]string{advertised, "localhost", "127.0.0.1", "::1", c.Name}, c.Hosts...)
	out = slices.DeleteFunc(out, func(h string) bool { return h == "" })
	slices.Sort(out)

	return slices.Compact(out)
}
