//go:build linux && long

package machinetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const repositoryPassword = "a-long-random-password" // as in the guide

// TestRecoverWholeCluster runs the shop of its guide, and destroys all machines with their disks. The commands of
// the recovery guide then bring it back from S3, without the node that had the database.
func TestRecoverWholeCluster(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))

	etc := t.TempDir()
	settings := filepath.Join(etc, "server.hcl")
	writeTestFile(t, settings, `snapshot_schedule = "off"`) // so that the first snapshot has the shop
	t.Setenv("CLUSTERD_DEV_SERVER_CONFIG", settings)

	c := startClusterWith(t, "recover", 2, 1)
	s3 := c.startS3(t)
	loadImages := func() {
		c.loadAs(t, "1.0", "nginx:1.27")
		c.loadImages(t, "postgres-15", "bun-1.3")
	}
	loadImages()

	shop := guidetest.NewSession(t, append(c.env, guideEnv(t, c.name)...)...)
	c.deployShop(t, shop, s3)

	storage := c.adaptGuide(t, s3, etc)
	operator := guidetest.NewSession(t, append(c.env, c.systemEnv(t)...)...)
	operator.Follow(t, storage("Snapshots of the cluster"))
	c.waitForOutput(t, "uploaded", "get", "servers")

	// The snapshot knows of neither the cake nor the dump, whose volume has no data yet.
	c.must(t, "exec", "app/db", "--", "psql", "-h", "/tmp", "-U", "shop",
		"-c", "INSERT INTO products VALUES ('cake', 5)")
	c.must(t, "job", "run", "backup")
	c.must(t, "volume", "backup", "db")
	c.must(t, "volume", "backup", "backups")

	c.wipe(t, "s1")

	for _, node := range []string{"w1", "w2"} {
		c.must(t, "dev", "node", "stop", node, "--name", c.name)

		if err := os.RemoveAll(c.disk(node)); err != nil {
			t.Fatal(err)
		}
	}

	operator.Follow(t, storage("Restore the server"))
	c.readEnv(t)
	operator.Follow(t, storage("Join the nodes"))
	loadImages()
	operator.Follow(t, storage("Restore the volumes"))
	operator.Follow(t, storage("Activate the cluster"))

	url := "http://" + c.nodes(t)[0].Status.Address + ":30082/api/products"
	testkit.EventuallyNoError(t, "the shop has the product that is newer than the snapshot", func() error {
		out, err := exec.CommandContext(t.Context(), "curl", "-sS", "-m", "5", url).CombinedOutput()
		if !strings.Contains(string(out), "cake") {
			return fmt.Errorf("got %s, %v\n%s", out, err, c.try("get", "pods"))
		}

		return nil
	})

	// The plan would warn of the backups that the passive cluster has refused.
	c.must(t, "volume", "backup", "db")

	newToken := "export CLUSTERD_TOKEN=" + c.clientEnv()["CLUSTERD_TOKEN"] + "\n"
	shop.Follow(t, []guidetest.Block{{Language: "sh", Text: newToken + "terraform plan -detailed-exitcode"}})

	c.terraform(t, dumpReader).apply(t) // fails if the volume has started empty

	c.waitForOutput(t, "uploaded", "get", "servers")

	list := c.must(t, "snapshot", "list", "--from", s3.Location("cluster"), "--secret-file", etc+"/snapshot.env")
	if rows := strings.Count(list, "\n") - 1; rows < 2 {
		t.Errorf("got the snapshots\n%s\nwant those of the lost and of the restored cluster", list)
	}
}

const dumpReader = `
resource "clusterd_job" "read" {
  name    = "read"
  image   = "postgres:15"
  retries = 0
  command = ["sh", "-c", "grep cake /backups/*.sql"]
  mounts  = { "/backups" = { volume = "backups" } }
}
`

func writeTestFile(t *testing.T, path, content string) {
	t.Helper()

	if err := os.WriteFile(path, []byte(content), 0o700); err != nil {
		t.Fatal(err)
	}
}

// startS3 starts an S3 server that the members reach, and stores its credentials in the secret "backup".
func (c *cluster) startS3(t *testing.T) *s3test.Server {
	t.Helper()

	args := []string{"secret", "set", "backup"}

	for key, value := range s3test.Secret(repositoryPassword) {
		path := filepath.Join(t.TempDir(), key)
		writeTestFile(t, path, value)
		args = append(args, key+"=@"+path)
	}

	c.must(t, args...)

	return s3test.StartAt(t, findOwnAddress(t, c.serverAddress(t, "s1")))
}

// deployShop follows the guide "A shop" up to its nightly job. The volumes get backups, and the database is on w2.
func (c *cluster) deployShop(t *testing.T, s *guidetest.Session, s3 *s3test.Server) {
	t.Helper()

	var blocks []guidetest.Block

	for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/shop.md")) {
		if b.Section == "Change a page" {
			break
		}

		if b.Language != "sh" && b.Language != "text" {
			blocks = append(blocks, b)
		}
	}

	override := "# backups_override.tf\n"
	for _, volume := range []string{"db", "backups"} {
		override += fmt.Sprintf(
			"resource \"clusterd_volume\" %q {\n  backup = { to = %q, secret = { name = \"backup\" } }\n}\n",
			volume,
			s3.Location("volumes"),
		)
	}

	s.Follow(t, append(blocks,
		guidetest.Block{Language: "hcl", Text: override},
		guidetest.Block{Language: "sh", Text: "terraform init\nclusterd node drain w1\nterraform apply"},
		guidetest.Block{Language: "sh", Text: "clusterd node undrain w1"}))

	if node := c.pods(t, "db")[0].Spec.Node; node != "w2" {
		t.Fatalf("the database is on %s, want w2", node)
	}
}

// adaptGuide returns a function that returns the commands in a section of the recovery guide, with the paths and
// addresses of this cluster. The directory etc stands for /etc/clusterd.
func (c *cluster) adaptGuide(t *testing.T, s3 *s3test.Server, etc string) func(section string) []guidetest.Block {
	t.Helper()

	local := strings.NewReplacer(
		"https://s3.example.com", s3.URL,
		"AKIA…", s3test.AccessKeyID,
		"AWS_SECRET_ACCESS_KEY=…", "AWS_SECRET_ACCESS_KEY="+s3test.SecretAccessKey,
		"/etc/clusterd", etc,
		"/var/lib/clusterd/server", c.disk("s1"),
		"--name s1", "--name s1 --data-dir "+c.disk("s1"),
		"10.0.0.1", c.serverAddress(t, "s1"),
		" -g clusterd", "",
	)

	return func(section string) (blocks []guidetest.Block) {
		for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/disaster-recovery.md")) {
			if b.Section != section {
				continue
			}

			b.Text = local.Replace(b.Text)

			if b.Language == "hcl" || b.Language == "ini" {
				path, content, _ := strings.Cut(strings.TrimPrefix(b.Text, "# "), "\n")
				if b.Language == "hcl" {
					content += fmt.Sprintf("snapshot_secret_file = %q\n", etc+"/snapshot.env")
				}

				b.Language = "sh"
				b.Text = "cat >" + path + " <<'END'\n" + content + "END\n"
			}

			blocks = append(blocks, b)
		}

		if len(blocks) == 0 {
			t.Fatalf("the guide has no commands in the section %q", section)
		}

		return blocks
	}
}

// systemEnv is guideEnv for commands on the machines s1 and w1, which have neither systemd nor the user clusterd.
func (c *cluster) systemEnv(t *testing.T) []string {
	t.Helper()

	dir := t.TempDir()

	for program, script := range map[string]string{
		"sudo":  `exec "$@"`,
		"chown": "",
		"systemctl": `case "$*" in
			"restart clusterd") clusterd dev server stop s1; clusterd dev server start s1;;
			"enable --now clusterd") clusterd dev server start s1;;
			"enable --now nodeagent") clusterd dev node start w1;;
			*) exit 1;;
		esac`,
	} {
		writeTestFile(t, filepath.Join(dir, program), "#!/bin/sh -e\n"+script+"\n")
	}

	env := guideEnv(t, c.name)
	env[0] = strings.Replace(env[0], "PATH=", "PATH="+dir+":", 1)

	return env
}

// TestPostgresModuleBackups backs up the module postgres, tests the backup, and starts a copy from it. The test of
// a backup with a damaged table must fail.
func TestPostgresModuleBackups(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))

	c := startClusterWith(t, "pgback", 1, 1)
	s3 := c.startS3(t)
	c.loadImages(t, "postgres-15")

	const parameters = `parameters = { wal_level = "logical", max_prepared_transactions = 2 }`

	original := formatPostgres(
		"db",
		fmt.Sprintf(`backup = { to = %q, secret = { name = "backup" } }`, s3.Location("volumes"))+"\n"+parameters,
	)
	m := c.terraform(t, original)
	m.apply(t)

	// The data does not open without the parameters any more.
	c.queryAs(t, "db", "admin", "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
	c.writeSQL(t, "BEGIN; CREATE TABLE pending (); PREPARE TRANSACTION 'open'")

	c.writeSQL(t, "CREATE TABLE kept AS SELECT 'one' AS word")
	c.must(t, "volume", "backup", "db-data-0")
	c.must(t, "volume", "test-restore", "db-data-0")

	m.write(t, original+formatPostgres("copy", `from = { backup_of = "db-data-0" }`+"\n"+parameters))
	m.must(t, "init", "-input=false", "-no-color")
	m.apply(t)
	m.mustBeEmpty(t)

	query := "PGPASSWORD=$POSTGRES_PASSWORD psql -h 127.0.0.1 -U app -Atc 'SELECT word FROM kept' app"
	if got := strings.TrimSpace(c.must(t, "exec", "app/copy", "--", "bash", "-c", query)); got != "one" {
		t.Errorf("the copy has %q, want one", got)
	}

	file := c.runSQL("SELECT pg_relation_filepath('kept')")
	c.must(t, "exec", "app/db", "--", "bash", "-c", "printf '%064d' 1 1<>$PGDATA/"+file)
	c.must(t, "volume", "backup", "db-data-0")

	out := c.try("volume", "test-restore", "db-data-0")
	for _, v := range get(t, c, api.Volumes) {
		if v.Meta.Name == "db-data-0" && !v.Status.RestoreTest.Failed {
			t.Errorf("the test of a damaged table has not failed:\n%s", out)
		}
	}
}
