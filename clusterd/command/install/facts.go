package install

import (
	"context"
	_ "embed"
	"encoding/base64"
	"fmt"
	"net/netip"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/sshdial"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// machine is a machine as it was before the installation.
type machine struct {
	target string // as the user has named it
	host   string // to which ssh connects

	hostname   string
	bootID     string
	system     string   // such as debian 12
	arch       string   // as Debian names it
	libc       int      // minor version of glibc 2
	missing    []string // required programs that it lacks
	hasCgroup2 bool
	clock      time.Time
	skew       time.Duration // by which its clock is at least ahead of this computer's; negative: behind

	addresses []address
	routes    []route
	listeners map[port]string // names of the programs
	firewall  firewallKind
	allowed   []allowRule

	source  sourceKind
	indexed map[string]string // SHA-256 of each file in the index of the local repository

	server daemonFacts
	node   daemonFacts
}

type address struct {
	ip     netip.Addr
	device string
}

type route struct {
	to         netip.Prefix
	device     string
	hasGateway bool
}

// sourceKind is the kind of repository in a machine's source list. Empty: it has none.
type sourceKind string

const (
	localSource  sourceKind = "local"
	signedSource sourceKind = "signed"
)

// daemonFacts is the state of the server or the node of a machine.
type daemonFacts struct {
	version       string // of its package; empty unless that is completely installed
	isRunning     bool
	hasData       bool   // it has created or joined a cluster
	hadData       bool   // only for a server: it has done so at some time
	ca            []byte // certificates of the CA of that cluster
	pin           string // of that CA
	hasAdminToken bool
	settings      map[string]string
	hasHeader     bool // an installation has written the settings
}

func (m *machine) getDaemon(daemon maintenance.Daemon) *daemonFacts {
	if daemon == maintenance.Server {
		return &m.server
	}

	return &m.node
}

func (m *machine) isMember() bool { return m.server.hasData || m.node.hasData }

// Files of the first server.
var (
	serverCAFile   = path.Join(provision.ServerDataDir, server.CACertFile)
	adminTokenFile = path.Join(provision.ServerDataDir, server.AdminTokenFile)
	clusterIDFile  = server.ClusterIDPath(provision.SettingsFile(maintenance.Server))
)

//go:embed inspect.sh
var inspectFunctions string

// renderInspection returns the script whose output parseFacts reads.
func renderInspection() string {
	call := func(words ...string) (line string) {
		for _, word := range words {
			line += quote(filepath.ToSlash(word)) + " "
		}

		return line + "2>/dev/null\n"
	}

	// The files are the CA certificate, the admin token ("" for a node, which has none), and then any files whose
	// existence shows that the daemon belongs to a cluster.
	inspectDaemon := func(daemon maintenance.Daemon, files ...string) string {
		words := []string{"inspect_daemon", string(daemon), provision.SettingsFile(daemon), provision.SettingsHeader}
		return call(append(words, files...)...)
	}

	serverFiles := []string{serverCAFile, adminTokenFile}
	for _, name := range server.ListStateFiles() {
		serverFiles = append(serverFiles, path.Join(provision.ServerDataDir, name))
	}

	nodeKey, _, nodeCA := pki.FilePaths(path.Join(provision.NodeDataDir, provision.NodeIdentityDir))

	return inspectFunctions +
		call("inspect_machine", provision.SourceList, provision.LocalURI, provision.LocalRepository) +
		call("inspect_firewall") +
		call("inspect_cluster_id", clusterIDFile) +
		inspectDaemon(maintenance.Server, serverFiles...) +
		inspectDaemon(maintenance.Node, nodeCA, "", nodeKey)
}

// inspect reads the facts of a machine.
func (in *installer) inspect(ctx context.Context, target string) (machine, error) {
	host, err := resolveHost(ctx, target)
	if err != nil {
		return machine{}, err
	}

	before := time.Now()

	facts, err := in.ssh.runScript(ctx, target, renderInspection())
	m := parseFacts(facts)

	// Without a clock in the output, the script has not run. If there is no output at all, err explains that. Otherwise
	// quote the output: some cloud images refuse a login as root, and print why.
	isExplained := err != nil && strings.TrimSpace(facts) == ""
	if answer := sshdial.Tail(facts); m.clock.IsZero() && !isExplained {
		return m, fmt.Errorf("the machine did not run the script: check that ssh %s starts a shell%s",
			target, answer.Quote())
	}

	if err != nil {
		return m, err
	}

	m.target = target
	m.host = host

	// The machine has read its clock at some time during the call. Only what lies outside of that span counts, so that
	// a slow login does not look like a wrong clock.
	m.skew = max(0, time.Until(m.clock)) + min(0, m.clock.Sub(before))

	return m, nil
}

// parseFacts reads the output of inspect.sh. It ignores other lines, such as the greeting of a shell.
func parseFacts(text string) machine {
	m := machine{listeners: map[port]string{}, indexed: map[string]string{}}
	m.server.settings = map[string]string{}
	m.node.settings = map[string]string{}

	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		words := append(strings.Fields(value), make([]string, 6)...) // a missing word is empty

		switch key {
		case "time":
			seconds, _ := strconv.ParseInt(value, 10, 64)
			m.clock = time.Unix(seconds, 0)
		case "hostname":
			m.hostname = value
		case "boot":
			m.bootID = value
		case "system":
			m.system = value
		case "arch":
			m.arch = value
		case "libc":
			// With another C library, libc stays 0, which counts as too old.
			_, _ = fmt.Sscanf(value, "glibc 2.%d", &m.libc)
		case "missing":
			m.missing = append(m.missing, value)
		case "cgroup2":
			m.hasCgroup2 = true
		case "address": // 2: eth0 inet 10.0.0.1/24 …
			text, _, _ := strings.Cut(words[3], "/")
			if ip, err := netip.ParseAddr(text); err == nil {
				m.addresses = append(m.addresses, address{ip: ip, device: words[1]})
			}
		case "route":
			if r := parseRoute(words); r.to.IsValid() {
				m.routes = append(m.routes, r)
			}

		case "listener": // tcp LISTEN 0 128 0.0.0.0:22 0.0.0.0:* users:(("sshd",pid=1,fd=3))
			number := words[4][strings.LastIndex(words[4], ":")+1:]
			m.listeners[port{number, words[0]}] = strings.Trim(quotedPattern.FindString(value), `"`)
		case "firewall":
			m.firewall = firewallKind(value)
		case "allow":
			m.allowed = append(m.allowed, parseAllowRule(words))
		case "source":
			m.source = sourceKind(value)
		case "package":
			m.indexed[words[0]] = words[1]
		case string(maintenance.Server), string(maintenance.Node):
			m.getDaemon(maintenance.Daemon(key)).add(words)
		}
	}

	return m
}

var quotedPattern = regexp.MustCompile(`"[^"]*"`)

// parseRoute reads a line of ip route, such as 10.0.0.0/16 via 10.0.0.1 dev eth1.
func parseRoute(words []string) route {
	return route{
		to:         parseNetwork(words[0]), // invalid for types such as blackhole
		device:     words[slices.Index(words, "dev")+1],
		hasGateway: slices.Contains(words, "via"),
	}
}

// parseNetwork reads an IPv4 network, an address, or "default". For anything else, the result is invalid.
func parseNetwork(text string) netip.Prefix {
	switch {
	case text == "default":
		text = "0.0.0.0/0"
	case !strings.Contains(text, "/"):
		text += "/32"
	}

	network, _ := netip.ParsePrefix(text)

	return network
}

func (d *daemonFacts) add(words []string) {
	switch words[0] {
	case "installed":
		d.version = words[1]
	case "unit":
		d.isRunning = words[1] == "active" || words[1] == "activating"
	case "header":
		d.hasHeader = true
	case "setting":
		d.settings[words[1]] = strings.Trim(words[2], `"`)
	case "ca":
		d.ca, _ = base64.StdEncoding.DecodeString(words[1])
		d.pin, _ = pki.ReadPin(d.ca) // a damaged one belongs to no cluster
	case "token":
		d.hasAdminToken = true
	case "data":
		d.hasData = true
	case "recorded":
		d.hadData = true
	}
}
