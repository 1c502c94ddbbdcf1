package command

import (
	"compress/gzip"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestDiagnosis reads the log of one server through another one, and searches the archive of clusterd debug for
// the secrets of the cluster.
func TestDiagnosis(t *testing.T) {
	testkit.SkipIfShort(t, "it starts two servers")

	c := testcluster.Start(t, testcluster.Config{Servers: 2, Nodes: 1})
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_ADDR", c.URL())
	plantSecrets(t, c)

	dataDir := strings.TrimSuffix(c.CAFile(), server.CACertFile)

	log, err := logfile.Open(diagnostics.LogPath(filepath.Join(dataDir, "s2")))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	log.Print(logfile.Stderr, "rejected MARKER-env and "+c.Token())
	log.Print(logfile.Stderr, "s2 is \x1b[2Jwell")
	eventuallyBegins(t, "s2 is \x1b[2Jwell\n", "logs", "server/s2", "--tail", "1") // not a terminal

	path := filepath.Join(t.TempDir(), "debug.tar.gz")
	archive := ""

	testkit.Eventually(t, "the archive has the files of all machines", func() bool {
		_ = os.Remove(path) // of the previous attempt

		if r := clusterd("", "debug", "--file", path, "--cpu-profile", "0"); r.code != 0 {
			return false
		}

		archive = readCompressed(t, path)

		for _, want := range []string{
			"rejected (redacted) and (redacted)",
			`"PASSWORD": "(redacted)"`,
			`clusterd_certificate_lifetime_seconds{role="server"}`,
			"clusterd_authority_expiration_timestamp_seconds",
			"clusterd-debug/servers/s2/heap.pprof",
			"clusterd-debug/nodes/w1/goroutine.pprof",
			"nodes/w1/log.txt: this process keeps no log",
		} {
			if !strings.Contains(archive, want) {
				t.Logf("the archive lacks %q", want)
				return false
			}
		}

		return true
	})

	for _, secret := range []string{"MARKER", c.Token(), "PRIVATE KEY"} {
		if at := strings.Index(archive, secret); at >= 0 {
			t.Errorf("the archive has %s after\n%s", secret, archive[max(0, at-300):at])
		}
	}

	team := pki.NewUserToken()
	declare(c, api.Tokens, &api.Token{
		Meta: api.Meta{Name: team.ID},
		Spec: api.TokenSpec{Roles: []string{"*/" + api.Deployer}, Hash: team.Hash()},
	})
	t.Setenv("CLUSTERD_TOKEN", team.Reveal())

	for of, want := range map[string]string{
		"node/w1":   "may not read the logs of nodes",
		"server/s2": "may not read the logs of servers",
	} {
		eventuallyReturns(t, want, []string{"logs", of}, func(r result) bool {
			return r.code == 1 && r.out == "" && strings.Contains(r.err, want)
		})
	}
}

// declare writes an object to a cluster of several servers, which may elect a leader at any time.
func declare[O api.Any](c *testcluster.Cluster, kind *api.Kind[O], object O) {
	objects := client.Of(c.Client(), kind)

	c.Await(object.GetMeta().Name+" is declared", func(ctx context.Context) (bool, error) {
		_, err := objects.Put(ctx, object)
		return true, err
	})
}

// plantSecrets declares values that start with MARKER, and waits until a pod uses them.
func plantSecrets(t *testing.T, c *testcluster.Cluster) {
	t.Helper()

	meta := api.Meta{Name: "shop", Namespace: api.DefaultNamespace}

	config := &api.Config{Meta: meta}
	config.Spec.Data = map[string]string{"key": "MARKER-config"}
	declare(c, api.Configs, config)

	secret := &api.Secret{Meta: meta}
	secret.Spec.Data = map[string]string{"key": "MARKER-secret"}
	declare(c, api.Secrets, secret)

	app := &api.App{Meta: meta}
	app.Spec.Image = "nginx:1.27"
	app.Spec.Env = map[string]string{"PASSWORD": "MARKER-env"}
	app.Spec.Args = []string{"--password=MARKER-arg"}
	app.Spec.Update = quickUpdate
	declare(c, api.Apps, app)

	ok(t, "rollout", "status", "app/shop")
}

func readCompressed(t *testing.T, path string) string {
	t.Helper()

	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	uncompressed, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}

	content, err := io.ReadAll(uncompressed)
	if err != nil {
		t.Fatal(err)
	}

	return string(content)
}
