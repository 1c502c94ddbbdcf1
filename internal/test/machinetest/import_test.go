//go:build linux && long

package machinetest

import (
	"crypto/x509"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestImportedStack imports one application from a Compose file and from manifests, and applies the output without
// an edit. Its worker asks PostgreSQL, and writes the answer into a volume that its web server shares.
func TestImportedStack(t *testing.T) {
	t.Run("compose", func(t *testing.T) {
		testImportedStack(t, "compose", "compose.yaml", "--route", "web="+shopHost)
	})
	t.Run("kubernetes", func(t *testing.T) { testImportedStack(t, "kubernetes", "manifests.yaml") })
}

// testImportedStack runs `clusterd import` for a file in testdata/stack, and applies the result to a new cluster.
func testImportedStack(t *testing.T, format, file string, flags ...string) {
	c := startClusterWith(t, "import", 2, 1)
	c.loadImages(t, "nginx-1.0", "postgres-15", "bun-1.3")
	c.env = append(c.env, "TF_VAR_db_password=hunter2-swordfish")

	stack := &module{c: c, dir: t.TempDir()}
	if err := os.CopyFS(stack.dir, os.DirFS("testdata/stack")); err != nil {
		t.Fatal(err)
	}

	hcl := c.must(t, append([]string{"import", format, filepath.Join(stack.dir, file)}, flags...)...)
	t.Logf("imported:\n%s", hcl)

	if err := os.WriteFile(filepath.Join(stack.dir, "main.tf"), []byte(hcl), 0o600); err != nil {
		t.Fatal(err)
	}

	stack.must(t, "init", "-input=false", "-no-color")
	stack.apply(t)

	s := &shop{cluster: c, roots: x509.NewCertPool()}
	s.roots.AppendCertsFromPEM([]byte(c.must(t, "route", "ca")))
	transport := s.newTransport(netip.MustParseAddr(nodeAddress(c.nodes(t), "w1")))

	testkit.Eventually(t, "the route answers by HTTPS with the page of the worker", func() bool {
		page, err := askShop(transport, http.MethodGet)
		return err == nil && page == "42 orders"
	})

	stack.mustBeEmpty(t)
}
