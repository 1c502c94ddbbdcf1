package registry

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/containerd/containerd/v2/core/remotes"
	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/containerd/v2/core/remotes/docker/config"
	"github.com/containerd/errdefs"
	"github.com/pelletier/go-toml/v2"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// DefaultDir is the default directory of the operator's settings for registries. It has the
// layout of containerd's certs.d: <registry>/hosts.toml, and _default/hosts.toml for all
// registries without settings of their own.
const DefaultDir = "/etc/clusterd/registries"

const (
	hostsFile  = "hosts.toml"
	defaultFor = "_default"
)

// Resolver resolves and fetches images. It reads the settings of their registry once, so use
// a new one for each pull.
type Resolver struct {
	resolver    remotes.Resolver
	client      *Client
	credentials Credentials
	secrets     secrets

	mu        sync.Mutex
	registry  string // whose hosts were read
	hosts     []docker.RegistryHost
	file      string      // with the settings of the registry; empty: it has none
	endpoints []*endpoint // the hosts
}

// NewResolver returns a resolver that authenticates with the credentials.
func (c *Client) NewResolver(credentials Credentials) *Resolver {
	r := &Resolver{client: c, credentials: credentials}
	r.secrets.addLogin(credentials)
	r.resolver = docker.NewResolver(docker.ResolverOptions{Hosts: r.listHosts})

	return r
}

// listHosts returns the hosts at which the images of a registry are requested, in this order:
// its mirrors, and then the registry itself.
func (r *Resolver) listHosts(registry string) ([]docker.RegistryHost, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.hosts != nil && r.registry == registry {
		return r.hosts, nil
	}

	hosts, err := r.configureHosts(registry)
	if err != nil {
		return nil, err
	}

	r.registry = registry
	r.hosts = hosts

	return hosts, nil
}

// configureHosts reads the settings of a registry, and sets endpoints, and file if it has any.
//
// Only the registry gets the credentials, never a mirror or the target of a redirect. That is the host in the image's
// name, also if the settings list it as a [host], and the server in the registry's own settings. The server in _default
// does not count: it stands in for all registries, and would get the credentials of each.
func (r *Resolver) configureHosts(registry string) ([]docker.RegistryHost, error) {
	r.hosts = nil
	r.file = ""
	r.endpoints = nil

	ownHost := registry
	if registry == "docker.io" {
		ownHost = "registry-1.docker.io"
	}

	// containerd calls credentials during requests, so it sees the server that the settings name below.
	server := ownHost
	credentials := func(host string) (string, string, error) {
		if host != ownHost && host != server {
			return "", "", nil
		}

		return r.credentials.Username, r.credentials.Password, nil
	}

	dir, err := config.HostDirFromRoot(r.client.dir)(registry)
	if r.client.dir == "" || errdefs.IsNotFound(err) {
		client := &http.Client{Transport: r.client.transport}
		authorizer := docker.NewDockerAuthorizer(docker.WithAuthClient(client), docker.WithAuthCreds(credentials))

		hosts, err := docker.ConfigureDefaultRegistries(
			docker.WithClient(client),
			docker.WithAuthorizer(authorizer),
		)(registry)
		r.endpoints = insertEndpoints(hosts, ownHost, nil, &r.secrets)

		return hosts, err
	}

	if err != nil {
		return nil, err
	}

	file := filepath.Join(dir, hostsFile)

	named, err := readHostsFile(file)
	if err != nil {
		return nil, err
	}

	hosts, err := config.ConfigureHosts(context.Background(), config.HostOptions{
		HostDir:      func(string) (string, error) { return dir, nil },
		Credentials:  credentials,
		UpdateClient: r.client.newClientUpdate(named),
	})(registry)
	if err != nil { // about a file that the settings name, which containerd reads itself
		return nil, fmt.Errorf("%s: %w; certificates and keys must be PEM files in UTF-8, "+
			"without a byte order mark or a passphrase", file, err)
	}

	if filepath.Base(dir) != defaultFor {
		server = hosts[len(hosts)-1].Host // the operator has declared where this registry is
	}

	r.file = file
	r.endpoints = insertEndpoints(hosts, ownHost, named, &r.secrets)

	return hosts, nil
}

// insertEndpoints makes the requests of each host go through an endpoint, which records failures for Explain. The last
// host and ownHost are the registry itself. named are the URLs in hosts.toml.
func insertEndpoints(
	hosts []docker.RegistryHost, ownHost string, named []*url.URL, hidden *secrets,
) (endpoints []*endpoint) {
	// Each host gets a copy of its client. Its authorizer keeps the original, which then only requests tokens.
	tokenClients := map[*http.Client]bool{}

	for i := range hosts {
		host := &hosts[i]
		_, project, _ := strings.Cut(host.Path, "/v2/")

		// Only the file shows whether the operator has chosen http: containerd changes host.Scheme to https if the host
		// has TLS settings, and falls back to http.
		isHTTPHost := func(u *url.URL) bool { return u.Scheme == "http" && u.Host == host.Host }
		isSetToHTTP := slices.ContainsFunc(named, isHTTPHost)
		isLocalWithoutURL := docker.IsLocalhost(host.Host) && len(named) == 0

		e := &endpoint{
			url:        host.Scheme + "://" + host.Host,
			isMirror:   i < len(hosts)-1 && host.Host != ownHost,
			isRenamed:  project != "",
			allowsHTTP: isSetToHTTP || isLocalWithoutURL,
			transport:  host.Client.Transport,
			authorizer: host.Authorizer,
			secrets:    hidden,
		}
		endpoints = append(endpoints, e)

		for _, values := range host.Header {
			hidden.addHeader(values...)
		}

		tokenClients[host.Client] = true
		client := *host.Client
		client.Transport = e
		host.Client = &client
		host.Authorizer = e
	}

	// tokenTransport limits the size of responses. Hosts can share a client, so the set makes sure it is wrapped once.
	for client := range tokenClients {
		client.Transport = tokenTransport{client.Transport}
	}

	return endpoints
}

// SettingsTime returns when the operator's settings for a registry last changed. It is zero if
// there are none.
func (c *Client) SettingsTime(registry string) time.Time {
	dir, err := config.HostDirFromRoot(c.dir)(registry)
	if c.dir == "" || err != nil {
		return time.Time{}
	}

	file, err := os.Stat(filepath.Join(dir, hostsFile))
	if err != nil {
		return time.Time{}
	}

	return file.ModTime()
}

// newClientUpdate returns the hook that wraps the transports of containerd's HTTP clients with newTransport.
//
// containerd calls it first for its default client, and then for each copy that it makes for a host with its own
// settings. Only the first call sets our limits: the copies inherit them, and setting them again would overwrite the
// dial_timeout of a host.
func (c *Client) newClientUpdate(named []*url.URL) config.UpdateClientFunc {
	isFirst := true

	return func(client *http.Client) error {
		base, ok := client.Transport.(*http.Transport)
		if !ok {
			return nil // this copy shares the transport of the default client, which is wrapped already
		}

		if isFirst {
			setLimits(base)
		}

		isFirst = false
		client.Transport = c.newTransport(base, named)

		return nil
	}
}

// newTransport returns a transport that restricts where requests may go (see package egress). It trusts the operator's
// choice of hosts: those in named, and those with a directory of settings.
func (c *Client) newTransport(base *http.Transport, named []*url.URL) http.RoundTripper {
	return egress.NewTransport(base, egress.Policy{
		Cluster: c.cluster,
		IsConfigured: func(hostPort string) bool {
			isNamed := slices.ContainsFunc(named, func(u *url.URL) bool { return egress.HostPort(u) == hostPort })
			return isNamed || c.hasDirectory(hostPort)
		},
	})
}

// hasDirectory reports whether a host has a directory of its own. Without a port, a directory stands for 443.
func (c *Client) hasDirectory(hostPort string) bool {
	host, port, _ := net.SplitHostPort(hostPort)
	entries, _ := os.ReadDir(c.dir) // without it, no host is configured

	return slices.ContainsFunc(entries, func(entry fs.DirEntry) bool {
		name := entry.Name()
		isDefaultPort := name == host && name != defaultFor && port == "443"

		// containerd also accepts host_port_ as the name of a directory.
		return isDefaultPort || name == hostPort || name == host+"_"+port+"_"
	})
}

// Explain returns why a pull with the resolver failed. If the registry has settings, and no host
// has returned the image, the message has the problem of each host, and the file. Unreachable is then set only if it
// applies to all failed hosts, because one that answers may have other images. The other fields are those of the
// registry itself, which decides whether the image exists, or else of the last mirror.
func (r *Resolver) Explain(err error) *Error {
	r.mu.Lock()
	defer r.mu.Unlock()

	var decisive Error
	var failures []string

	isOfRegistry := false
	allUnreachable := true

	for _, e := range r.endpoints {
		problem, succeeded := e.lastResult()
		if succeeded {
			return r.secrets.classify(err) // the cause is another request, or something else, such as a full disk
		}

		if problem == nil {
			continue
		}

		if !isOfRegistry {
			decisive = *problem
			isOfRegistry = !e.isMirror
		}

		allUnreachable = allUnreachable && problem.Unreachable
		failures = append(failures, e.describe()+": "+problem.Message)
	}

	if len(failures) == 0 {
		return r.secrets.classify(err)
	}

	if r.file != "" {
		decisive.Unreachable = allUnreachable
		decisive.Message = strings.Join(failures, "; ") + " (set in " + r.file + ")"
	}

	return &decisive
}

// hostSettings are the settings of one host in hosts.toml.
type hostSettings struct {
	Capabilities []string       `toml:"capabilities"`
	CA           any            `toml:"ca"`
	Client       any            `toml:"client"`
	SkipVerify   *bool          `toml:"skip_verify"`
	Header       map[string]any `toml:"header"`
	OverridePath bool           `toml:"override_path"`
	DialTimeout  string         `toml:"dial_timeout"`
}

// readHostsFile returns the hosts that a file names, or an error if containerd's parser does not
// accept it. containerd ignores such a file, and unknown settings, and connects to the registry
// without its mirrors.
func readHostsFile(path string) (named []*url.URL, err error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // the directory may have only certificates
	}

	if err != nil {
		return nil, err
	}

	var file struct {
		hostSettings
		Server string                  `toml:"server"`
		Host   map[string]hostSettings `toml:"host"`
	}
	if err := toml.NewDecoder(bytes.NewReader(data)).DisallowUnknownFields().Decode(&file); err != nil {
		// containerd reads the file itself, so decoding it here would not help.
		if text, _ := textfile.DecodeValue(string(data)); text != string(bytes.TrimSpace(data)) {
			return nil, fmt.Errorf("%s: containerd reads only UTF-8 without a byte order mark: save it so", path)
		}

		return nil, locateDecodeError(path, err)
	}

	if file.Server != "" {
		server, err := parseHostURL(file.Server)
		if err != nil {
			return nil, fmt.Errorf("%s: server %w", path, err)
		}

		named = append(named, server)
	}

	if err := file.check(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	for host, settings := range file.Host {
		mirror, err := parseHostURL(host)
		if err == nil {
			err = settings.check()
		}

		if err != nil {
			return nil, fmt.Errorf("%s: host %q: %w", path, host, err)
		}

		named = append(named, mirror)
	}

	return named, nil
}

// locateDecodeError adds the file and the line to an error of the TOML decoder.
func locateDecodeError(path string, err error) error {
	if unknown, ok := errors.AsType[*toml.StrictMissingError](err); ok && len(unknown.Errors) > 0 {
		line, _ := unknown.Errors[0].Position()
		return fmt.Errorf("%s:%d: unknown setting %s", path, line, strings.Join(unknown.Errors[0].Key(), "."))
	}

	if invalid, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ := invalid.Position()
		return fmt.Errorf("%s:%d: %w", path, line, err)
	}

	return fmt.Errorf("%s: %w", path, err)
}

func parseHostURL(text string) (*url.URL, error) {
	if !strings.HasPrefix(text, "http") {
		text = "https://" + text
	}

	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return nil, fmt.Errorf("must be a URL such as https://mirror.example:5000, got %q", text)
	}

	return u, nil
}

// check returns an error for values that have the right type but are not accepted.
func (s hostSettings) check() error {
	for _, c := range s.Capabilities {
		if !slices.Contains([]string{"pull", "resolve", "push", "referrers"}, strings.ToLower(c)) {
			return fmt.Errorf("capabilities must be pull, resolve, push or referrers, got %q", c)
		}
	}

	if _, err := time.ParseDuration(s.DialTimeout); s.DialTimeout != "" && err != nil {
		return fmt.Errorf("dial_timeout must be a duration such as 2s, got %q", s.DialTimeout)
	}

	for name, value := range map[string]any{"ca": s.CA, "client": s.Client} {
		switch value.(type) {
		case nil, string, []any:
		default:
			return fmt.Errorf("%s must be a file or a list of files, got %v", name, value)
		}
	}

	return nil
}

// setLimits makes an unreachable host fail within seconds, and limits the size of headers.
func setLimits(t *http.Transport) {
	t.DialContext = (&net.Dialer{Timeout: egress.DialTimeout}).DialContext
	t.MaxResponseHeaderBytes = maxHeaderSize
	t.TLSHandshakeTimeout = 5 * time.Second
	t.ResponseHeaderTimeout = 30 * time.Second
}
