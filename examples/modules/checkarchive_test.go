package modules

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// fakeMember has its last checkpoint in segment 5, and has completed that segment.
const fakeMember = `set -euo pipefail
CLUSTERD_ORDINAL=0 CLUSTERD_APP_NAME=db REPOSITORY=archive
mkdir -p "$PGDATA/pg_wal/archive_status"
touch "$PGDATA"/{PG_VERSION,pg_wal/archive_status/000000010000000000000005.done}
. postgres-ha/scripts/functions.sh
configure_repository() { :; }
list_stanzas() { echo "${LAST:+stanza}"; }
etcdctl() { echo "$STATE"; }
pgbackrest() { echo '[{"archive": [{"max": "'"$LAST"'"}]}]'; }
pg_controldata() { echo "Latest checkpoint's REDO WAL file:    000000010000000000000005"; }
`

func TestPostgresHARefusesDataThatIsOlderThanItsArchive(t *testing.T) {
	source, err := os.ReadFile("postgres-ha/check-archive.sh")
	if err != nil {
		t.Fatal(err)
	}

	script := fakeMember + regexp.MustCompile(`(?m)^\. /scripts/.*`).ReplaceAllString(string(source), "")

	for name, tc := range map[string]struct {
		state, last string
		isRefused   bool
	}{
		"a new database":          {},
		"a standby":               {state: "7", last: "000000010000000000000009"},
		"etcd is lost":            {last: "000000010000000000000005"},
		"the archive lags":        {last: "000000010000000000000004"},
		"a restored volume":       {last: "000000010000000000000006", isRefused: true},
		"restored after failover": {last: "000000020000000000000005", isRefused: true},
	} {
		cmd := exec.CommandContext(t.Context(), "bash", "-c", script)
		cmd.Env = append(os.Environ(), "PGDATA="+t.TempDir(), "STATE="+tc.state, "LAST="+tc.last)

		out, err := cmd.CombinedOutput()
		if (err != nil) != tc.isRefused || strings.Contains(string(out), "older than the archive") != tc.isRefused {
			t.Errorf("%s: got %v and %q, want a refusal: %t", name, err, out, tc.isRefused)
		}
	}
}
