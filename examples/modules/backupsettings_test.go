//go:build linux

package modules

import (
	"os/exec"
	"strings"
	"testing"
)

// startWithKeys starts a member with each S3 key in turn, and prints those that are checked. The key - removes backup.
const startWithKeys = `
set -euo pipefail
. postgres-ha/scripts/functions.sh
check_repository() { echo "checked $key"; }

cd "$0"
PGDATA=$PWD/data PGHOST=socket WAL_SPOOL=spool PGBACKREST_CONFIG=config
mkdir data secret spool
touch data/PG_VERSION spool/waiting.zst

for key in $1; do
	echo "$key" | tee secret/{RESTIC_PASSWORD,AWS_ACCESS_KEY_ID} >secret/AWS_SECRET_ACCESS_KEY
	REPOSITORY=$([[ $key == - ]] || echo s3:https://s3.test/backups) check_backup_settings secret | grep checked || true
done

ls spool
`

func TestPostgresHAChecksOnlyNewBackupSettings(t *testing.T) {
	for name, test := range map[string]struct{ keys, want string }{
		"restart":               {"a a", "checked a"},
		"rollback":              {"a b a", "checked a checked b"},
		"older key":             {"a b c a", "checked a checked b checked c checked a"},
		"rollback of a removal": {"a - a", "checked a"},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := exec.CommandContext(t.Context(), "bash", "-c", startWithKeys, t.TempDir(), test.keys).
				CombinedOutput()

			got := strings.Join(strings.Fields(string(out)), " ")
			if want := test.want + " waiting.zst"; err != nil || got != want {
				t.Errorf("got %q and the error %v, want %q", got, err, want)
			}
		})
	}
}
