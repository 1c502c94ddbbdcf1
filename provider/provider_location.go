package provider

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	writeorigin "github.com/clusterd/terraform-provider-clusterd/internal/api/origin"
)

// Terraform does not tell a provider for which state it works. meta.claimed_from is the closest hint: it has the form
// STATE.BLOCK, with the results of locateState and identifyBlock.

// stateKeys are the settings of Terraform's remote backends that name a state within its store, and storeKeys those
// that name the store. Credentials are left out, because they differ between the users of one state.
var (
	stateKeys = []string{"key", "prefix", "path", "address", "secret_suffix"}
	storeKeys = []string{"bucket", "storage_account_name", "container_name", "namespace", "schema_name", "organization"}
)

// locateState returns a hash of where the state of this run is: its workspace, and its place in a remote backend or
// else the working directory. The directory alone would be the same for all teams in the containers of a CI service,
// and differ between the laptops of one team.
func locateState() string {
	var initialized struct {
		Backend struct {
			Type   string
			Config map[string]any
		}
	}

	_ = json.Unmarshal(readDataFile("terraform.tfstate"), &initialized) // the default backend has no such file
	backend := initialized.Backend

	join := func(keys []string) (text string) {
		for _, key := range keys {
			if value, _ := backend.Config[key].(string); value != "" {
				text += key + "=" + value + "\n"
			}
		}

		return text
	}

	// The HTTP backend and HCP Terraform can name the state in the environment instead. The path of a local backend may
	// be relative, so it needs the directory too.
	state := join(stateKeys) + os.Getenv("TF_HTTP_ADDRESS") + os.Getenv("TFC_WORKSPACE_ID")
	state = cmp.Or(state, locateWorkspaces(backend.Type, backend.Config))

	if state == "" || backend.Type == "local" {
		dir, _ := os.Getwd() // without it, the workspace still has to match
		state += dir
	}

	workspace := writeorigin.Detect(os.Getenv, readSelectedWorkspace()).Workspace

	return hashShort(join(storeKeys), state, cmp.Or(workspace, "default"))
}

// locateWorkspaces returns the place of the states in a backend that has none of stateKeys, or "" if that is unknown.
func locateWorkspaces(backend string, config map[string]any) string {
	get := func(key, variable string) string {
		value, _ := config[key].(string)
		return cmp.Or(value, os.Getenv(variable))
	}

	if organization := get("organization", "TF_CLOUD_ORGANIZATION"); backend == "cloud" || backend == "remote" {
		workspaces, _ := config["workspaces"].(map[string]any)
		return fmt.Sprintln(organization, workspaces["name"], workspaces["prefix"])
	}

	// The rest of the URL has credentials.
	if u, err := url.Parse(get("conn_str", "PG_CONN_STR")); backend == "pg" && err == nil && u.Host != "" {
		return fmt.Sprintln(u.Host, u.Path, get("schema_name", "PG_SCHEMA_NAME"))
	}

	return ""
}

// identifyBlock returns a hash of the settings in which the aliases of a provider usually differ. Each alias is another
// process, which sees only its own resources.
func identifyBlock(s settings) string {
	// Only the presence of a token counts, because its value differs between the users of one state.
	return hashShort(s.Namespace.ValueString(), s.Login.ValueString(), fmt.Sprint(s.Token.IsNull()))
}

// isOfState reports whether a value of meta.claimed_from names the state of this run. sibling is the claimed_from of
// another object that is known to be in this state. It counts too, because a colleague may have applied the same state
// from another directory.
func (c *cluster) isOfState(claimedFrom, sibling string) bool {
	state, _, _ := strings.Cut(claimedFrom, ".")
	return strings.HasPrefix(c.claimedFrom, state+".") || strings.HasPrefix(sibling, state+".")
}

func hashShort(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:8])
}

// readSelectedWorkspace returns the workspace that the user has selected with terraform workspace
// select, or "" if that is unknown.
func readSelectedWorkspace() string { return strings.TrimSpace(string(readDataFile("environment"))) }

// readDataFile returns a file that terraform init has written, or nil. Terraform starts the provider in its own
// working directory.
func readDataFile(name string) []byte {
	b, _ := os.ReadFile(filepath.Join(cmp.Or(os.Getenv("TF_DATA_DIR"), ".terraform"), name))
	return b
}
