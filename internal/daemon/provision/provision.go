// Package provision writes the shell script that installs the packages on a Debian machine, configures its daemons
// and starts them. clusterd install runs it through ssh, and clusterd_join through cloud-init.
//
// Invariants:
//   - No value can change the structure of the script, or of a file that it writes. Render accepts only values
//     without quotes, spaces, line breaks and dollar signs, so it needs no escapes.
//   - A join token is in no command line and no output.
//   - The script can be repeated after an interruption at any point.
//   - A script that starts a node changes nothing on a machine whose node has joined.
package provision

import (
	_ "embed"
	"encoding/base64"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/template"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Defaults of the packaged daemons.
const (
	ServerDataDir = "/var/lib/clusterd/server"
	NodeDataDir   = "/var/lib/clusterd/agent"
	// NodeIdentityDir is the directory in a node's data that has its key and the CA, once it has joined.
	NodeIdentityDir = "identity"

	// NodeGossipPort differs from the servers' port, so that one machine can be a server and a node.
	NodeGossipPort = 7947
)

const (
	// SettingsHeader is the first line of the settings that the script writes.
	SettingsHeader = "# Written at the installation. Later runs of clusterd install keep your changes."
	// ProgressPrefix starts the lines of the script's output that say what it waits for.
	ProgressPrefix = "clusterd: "
)

// SettingsFile returns the path of a daemon's settings.
func SettingsFile(daemon maintenance.Daemon) string { return nameFile(daemon) + ".hcl" }

func nameFile(daemon maintenance.Daemon) string {
	if daemon == maintenance.Server {
		return "/etc/clusterd/server"
	}

	return "/etc/clusterd/nodeagent"
}

// Script is the work on one machine. Each part is optional.
type Script struct {
	Repository *Repository          // becomes the machine's source of clusterd's packages
	Packages   []maintenance.Daemon // are installed
	Version    string               // of Packages; see CheckVersion
	Services   []Service            // are configured and started
}

// Service is a daemon that has not joined or created a cluster yet.
type Service struct {
	Daemon   maintenance.Daemon
	Settings []Setting
	Token    pki.JoinToken // zero for the server that creates the cluster
}

// Setting is a line in the settings of a daemon.
type Setting struct {
	Name   string
	Values []string
	IsList bool // otherwise the values are one string, separated by commas
}

// Text returns a setting with a string.
func Text(name string, values ...string) Setting { return Setting{Name: name, Values: values} }

// List returns a setting with a list of strings.
func List(name string, values ...string) Setting {
	return Setting{Name: name, Values: values, IsList: true}
}

// String returns the setting in HCL.
func (s Setting) String() string {
	if s.IsList {
		return fmt.Sprintf(`%s = ["%s"]`, s.Name, strings.Join(s.Values, `", "`))
	}

	return fmt.Sprintf(`%s = "%s"`, s.Name, strings.Join(s.Values, ","))
}

//go:embed script.sh.tmpl
var scriptTemplate string

// Render returns the text for sh, which must run as root. It returns an error if a value is invalid.
func (s Script) Render() (string, error) {
	if err := s.validate(); err != nil {
		return "", err
	}

	parsed := template.Must(template.New("script").Funcs(template.FuncMap{
		"base64":       base64.StdEncoding.EncodeToString,
		"debversion":   debversion.Convert,
		"settingsFile": SettingsFile,
		"envFile":      func(daemon maintenance.Daemon) string { return nameFile(daemon) + ".env" },
	}).Parse(scriptTemplate))

	nodeKey, _, _ := pki.FilePaths(NodeDataDir + "/" + NodeIdentityDir)
	isNode := func(service Service) bool { return service.Daemon == maintenance.Node }

	var text strings.Builder

	err := parsed.Execute(&text, map[string]any{
		"Repository":      s.Repository,
		"Packages":        s.Packages,
		"Version":         s.Version,
		"Services":        s.Services,
		"StartsNode":      slices.ContainsFunc(s.Services, isNode),
		"NodeDataDir":     NodeDataDir,
		"NodeKey":         filepath.ToSlash(nodeKey), // the script may be rendered on Windows
		"SourceList":      SourceList,
		"LocalRepository": LocalRepository,
		"LocalURI":        LocalURI,
		"SettingsHeader":  SettingsHeader,
		"ProgressPrefix":  ProgressPrefix,
	})
	if err != nil {
		return "", fmt.Errorf("write the script of the installation: %w", err)
	}

	return text.String(), nil
}

// valuePattern matches names, addresses and networks. The final % is for allocatable_memory, such as 70%.
var valuePattern = regexp.MustCompile(`^[A-Za-z0-9._:/\[\]-]+%?$`)

func (s Script) validate() error {
	var errs api.Errors

	// A local repository consists of packages that were copied to the machine, so it has no URL to check.
	if s.Repository != nil && !s.Repository.IsLocal() {
		errs.Add("repository_url", CheckRepositoryURL(s.Repository.URL))
	}

	if len(s.Packages) > 0 {
		errs.Add("version", CheckVersion(s.Version))
	}

	for _, service := range s.Services {
		for _, setting := range service.Settings {
			for _, value := range setting.Values {
				if !valuePattern.MatchString(value) {
					errs.Addf(setting.Name, "must have only letters, digits and the characters ._:/[]-, got %q", value)
				}
			}
		}
	}

	return errs.Err()
}

var versionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.+~-]*$`)

// CheckVersion returns an error unless version can be that of clusterd, or of its Debian package.
func CheckVersion(version string) error {
	if !versionPattern.MatchString(version) {
		return fmt.Errorf("must be a version of clusterd, such as 0.1.0 or 0.1.0-rc1, got %q", version)
	}

	return nil
}
