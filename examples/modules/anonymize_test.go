package modules

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	ctyjson "github.com/zclconf/go-cty/cty/json"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Terraform may install a module without its siblings, so each needs its own file.
func TestBothPostgresModulesAnonymizeAlike(t *testing.T) {
	single, singleErr := os.ReadFile("postgres/anonymize.sh")
	replicated, replicatedErr := os.ReadFile("postgres-ha/anonymize.sh")

	if err := errors.Join(singleErr, replicatedErr); err != nil || !bytes.Equal(single, replicated) {
		t.Errorf("got two different files anonymize.sh (%v), want copies", err)
	}
}

// withPostgres starts a server in a temporary directory. make unpacks below $UNPACKED what the machine lacks for it.
// PostgreSQL refuses root, and a real other user may be unable to read the repository.
const withPostgres = `set -euo pipefail
PATH=$(printf %s: {"$UNPACKED",}/usr/lib/postgresql/*/bin)$PATH
PGHOST=$(mktemp -d)
export LD_LIBRARY_PATH=$UNPACKED/usr/lib/$(uname -m)-linux-gnu PGHOST PGDATA=$PGHOST/data PGUSER=admin
cd "$PGHOST"
as=()
if [[ $(id -u) == 0 ]]; then
	as=(unshare --map-user=nobody)
fi
trap '"${as[@]}" pg_ctl stop -s -m immediate; rm -rf "$PGHOST"' EXIT
"${as[@]}" initdb -U admin -A trust --no-sync >/dev/null
"${as[@]}" pg_ctl start -s -l log -o "-h '' -k $PGHOST -c fsync=off -c autovacuum=off -c max_prepared_transactions=1"
`

// runWithPostgres runs a script beside a new server, with the functions of anonymize.sh, and returns its output.
func runWithPostgres(t *testing.T, script string, args ...string) string {
	t.Helper()

	unpacked := testkit.Path(".cache/postgresql")
	testkit.Require(t, func() error {
		if _, err := os.Stat(unpacked); err != nil {
			return errors.New("needs PostgreSQL: run make .cache/postgresql")
		}

		return nil
	})

	source, err := os.ReadFile("postgres/anonymize.sh")
	if err != nil {
		t.Fatal(err)
	}

	var log bytes.Buffer

	functions := regexp.MustCompile(`(?ms)^query\(\) .*^drop_settings\(\) .*?^}$`).Find(source)
	cmd := exec.CommandContext(t.Context(), "bash", "-c", withPostgres+string(functions)+"\n"+script, "test")
	cmd.Args = append(cmd.Args, args...)
	cmd.Env = append(os.Environ(), "UNPACKED="+unpacked)
	cmd.Stderr = &log

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("got %q and %v:\n%s", out, err, &log)
	}

	return string(out)
}

func TestAnonymizeFailsUnlessItsSQLTakesEffect(t *testing.T) {
	t.Parallel()

	const update = "UPDATE users SET name = 'anonymous'"

	cases := []struct{ sql, want string }{
		{update, "anonymous"},
		{update + " -- the end", "anonymous"},
		{"BEGIN; " + update + ";", "anonymous"},
		{"BEGIN; " + update + "; COMMIT; VACUUM;", "anonymous"},
		{"\\set AUTOCOMMIT off\n" + update, "anonymous"},
		{"DELETE FROM users WHERE false", "jane"},
		{"", "failed"},
		{"-- Names: " + update, "failed"},
		{"SELECT 1; /* " + update, "failed"},
		{"SELECT 1;\n\\quit\n" + update, "failed"},
		{"SELECT 1;\n\\if false\n" + update, "failed"},
		{"COPY users FROM stdin;\n" + update, "failed"},
		{"\\set ON_ERROR_STOP off\nSELECT 1; UPDATE missing SET name = ''", "failed"},
		{"BEGIN; " + update + "; ROLLBACK", "failed"},
		{"DO $$ BEGIN " + update + "; PERFORM 1/0; EXCEPTION WHEN others THEN END $$", "failed"},
		{"BEGIN; " + update + "; PREPARE TRANSACTION 'p'", "failed"}, // the last, because it keeps its locks
	}

	var statements []string
	for _, tc := range cases {
		statements = append(statements, tc.sql)
	}

	results := strings.Fields(runWithPostgres(t, `
		query 'CREATE TABLE users (name text)' >&2
		set +e
		for sql; do
			query "TRUNCATE users; INSERT INTO users VALUES ('jane')" >&2
			(set -e; anonymize template1 "$sql" >&2; query 'TABLE users')
			(($? == 0)) || echo failed
		done`, statements...))
	if len(results) != len(cases) {
		t.Fatalf("got %q, want a result for each case", results)
	}

	for i, tc := range cases {
		if results[i] != tc.want {
			t.Errorf("%q: got %s, want %s", tc.sql, results[i], tc.want)
		}
	}
}

// The lines of the error are read as HCL, and must then let the copy pass.
func TestCopyHasOnlyReviewedColumns(t *testing.T) {
	t.Parallel()

	const schema = `
		CREATE TABLE users (id int, gone text, phone text);
		ALTER TABLE users DROP gone;
		CREATE TABLE heirs () INHERITS (users);
		CREATE TABLE orders (id int) PARTITION BY LIST (id);
		CREATE TABLE orders_1 PARTITION OF orders DEFAULT;
		CREATE SCHEMA audit;
		CREATE UNLOGGED TABLE audit.users (id int);
		CREATE TABLE "audit.users" (id int);
		CREATE TABLE "Odd 'name'" ("${a} %{b}" text, "c\""d" text);
		CREATE TABLE nothing ();
		CREATE MATERIALIZED VIEW phones AS SELECT phone FROM users;
		SELECT lo_from_bytea(0, 'passport');
		ALTER DATABASE template1 SET search_path = audit`

	const want = `
"\"audit.users\"" = ["id"]
"Odd 'name'" = ["$${a} %%{b}", "c\\\"d"]
"heirs" = ["id", "phone"]
"nothing" = []
"pg_catalog.pg_largeobject" = ["data"]
"users" = ["id", "phone"]
`

	const reviewed = `orders = ["id"], "audit.users" = ["id"], users = ["id"], dropped = ["id"]`

	out := runWithPostgres(t, `
		query "$1" >&2
		(check_columns template1 "$2") 2>&1 && echo accepted
		(check_columns template1 "$3") 2>&1 && echo pasted`,
		schema, encodeColumns(t, reviewed), encodeColumns(t, reviewed+want))

	for _, part := range []string{"\n" + want + "\n", "users.phone.\ncopy_failed: ", `"phone"] }.` + "\npasted\n"} {
		if !strings.Contains(out, part) {
			t.Errorf("got:\n%s\nwant it to contain:\n%s", out, part)
		}
	}
}

// encodeColumns returns the content of share.columns as the modules pass it on.
func encodeColumns(t *testing.T, content string) string {
	t.Helper()

	expression, diags := hclsyntax.ParseExpression([]byte("{"+content+"}"), "", hcl.InitialPos)
	if diags.HasErrors() {
		t.Fatal(diags)
	}

	value, diags := expression.Value(nil)

	encoded, err := ctyjson.Marshal(value, value.Type())
	if diags.HasErrors() || err != nil {
		t.Fatal(diags, err)
	}

	return string(encoded)
}

func TestSettingsWithADotStayBehind(t *testing.T) {
	t.Parallel()

	dump := runWithPostgres(t, `
		query "CREATE ROLE app;
			ALTER ROLE app SET pgrst.jwt_secret = 'secret';
			ALTER ROLE app IN DATABASE postgres SET app.settings.key = 'a=secret';
			ALTER ROLE app IN DATABASE postgres SET application_name = 'shop.example';
			ALTER DATABASE postgres SET \"App.Key\" = 'secret';
			ALTER DATABASE postgres SET search_path = shop" >&2
		drop_settings
		pg_dumpall --roles-only
		pg_dump --create postgres`)

	if strings.Contains(dump, "secret") || !strings.Contains(dump, "search_path TO 'shop'") ||
		!strings.Contains(dump, "shop.example") {
		t.Errorf("want only search_path and application_name in the dump:\n%s", dump)
	}
}
