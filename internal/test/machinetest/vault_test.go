//go:build linux && long

package machinetest

import (
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// vaultSecrets has what the guide expects in Vault. A key-value store answers like the engine for databases.
const vaultSecrets = `
provider "vault" {
  address = %q
  token   = "root"
}

resource "vault_policy" "shop" {
  name   = "shop"
  policy = "path \"database/creds/shop\" { capabilities = [\"read\"] }"
}

resource "vault_mount" "database" {
  path = "database"
  type = "kv"
}

resource "vault_kv_secret" "shop" {
  path      = "${vault_mount.database.path}/creds/shop"
  data_json = jsonencode({ username = "shop", password = "sesame" })
}

resource "clusterd_app" "stranger" {
  name       = "api"
  image      = "nginx:1.27"
  identities = { vault = { audience = "vault" } }
}
`

// TestVault follows the guide "Workload identity" with the real Vault, its provider and its agent.
func TestVault(t *testing.T) {
	program, err := filepath.EvalSymlinks(installed.Find(t, ".cache/conda/vault", "bin/vault"))
	failOn(t, err)

	plugins := installed.Find(t, ".cache/conda/terraform-provider-vault", "plugins")

	c := startClusterWith(t, "vault", 1, 1)
	c.loadAs(t, "1.0", "nginx:1.27")

	address := net.JoinHostPort(findOwnAddress(t, c.serverAddress(t, "s1")), "8200")
	vault := func(args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Env = []string{"VAULT_ADDR=http://" + address, "VAULT_TOKEN=root"}
		out, err := cmd.CombinedOutput()

		return string(out), err
	}

	installed.StartProgram(t, func() error {
		_, err := vault("token", "lookup")
		return err
	}, program, "server", "-dev", "-dev-root-token-id=root", "-dev-listen-address="+address)

	env := c.clientEnv()
	local := strings.NewReplacer(
		"https://clusterd.example.com:7443", env["CLUSTERD_ADDR"],
		"https://vault.example.com:8200", "http://"+address,
		"ca.crt", env["CLUSTERD_CACERT"],
		// The sidecar mounts the program, because an image of 400 MB takes minutes to load on a busy machine.
		"hashicorp/vault:2.0", "nginx:1.27",
		`name = "shop"`, fmt.Sprintf("name = \"shop\"\nallow = { host_paths = [%q] }", program),
		"mounts  = {", fmt.Sprintf(`mounts = { "/usr/bin/vault" = { host = %q, read_only = true },`, program),
	)

	var examples []string

	for _, block := range guidetest.Blocks(t, testkit.Path("docs/guides/workload-identity.md")) {
		if strings.Contains(block.Text, `"vault"`) {
			examples = append(examples, local.Replace(block.Text))
		}
	}

	if len(examples) != 3 {
		t.Fatalf("got %d examples with Vault, want the app, the role, and the app with the agent", len(examples))
	}

	settings := examples[1] + fmt.Sprintf(vaultSecrets, "http://"+address)

	m := &module{c: c, dir: t.TempDir()}
	m.write(t, settings+examples[0])
	m.must(t, "init", "-no-color", "-plugin-dir="+plugins, "-plugin-dir="+filepath.Dir(env["TF_CLI_CONFIG_FILE"]))
	m.apply(t)

	for namespace, want := range map[string]string{"shop": `["default" "shop"]`, "default": "invalid subject"} {
		token := c.must(t, "exec", "--namespace", namespace, "app/api", "--", "cat", "/run/clusterd/identity/vault")

		got, err := vault("write", "auth/clusterd/login", "role=shop-api", "jwt="+token)
		if !strings.Contains(got, want) {
			t.Errorf("login from namespace %s: got %v and\n%s\nwant %s", namespace, err, got, want)
		}
	}

	namespace, _, _ := strings.Cut(examples[0], `resource "clusterd_app"`)
	m.write(t, settings+namespace+examples[2])

	if out := m.apply(t); strings.Contains(out, "Warning:") {
		t.Errorf("got\n%s\nwant no warning", out)
	}

	c.waitForOutput(t, "shop:sesame", "exec", "--namespace", "shop", "app/api", "--",
		"sh", "-c", "cat /secrets/db; true")
}
