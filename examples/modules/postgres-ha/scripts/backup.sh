# backup.sh setup     prepares the repository, and goes on like archive.
# backup.sh archive   fails unless the write-ahead log reaches the repository. It makes a backup
#                     if there is none since the last failover.
# backup.sh backup    makes a backup, a full one each week, and deletes what has expired.
. /scripts/certificate.sh
. /scripts/functions.sh

configure_repository "$REPOSITORY" /run/secrets/backup

# pgBackRest refuses a second backup, and changes of the stanza, while one runs.
is_backing_up() { [[ $(psql -Atc "SELECT 1 FROM pg_stat_activity WHERE application_name = 'pgBackRest [backup]'") ]]; }

wait_for_primary

primary=$(psql -AtF ' ' -c "
	SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8), current_setting('data_directory'),
		pg_read_file('/proc/sys/kernel/hostname')")
read -r timeline data member <<<"$primary"

cat >>"$PGBACKREST_CONFIG" <<END
log-level-console=info
repo1-retention-full-type=time
repo1-retention-full=${KEEP_DAYS:-9999}
pg1-host=$member.$MEMBER_DOMAIN
pg1-host-type=tls
pg1-host-ca-file=$PGSSLROOTCERT
pg1-host-cert-file=$PGSSLCERT
pg1-host-key-file=$PGSSLKEY
pg1-path=$data
pg1-socket-path=/run/postgresql
END

# pgBackRest archives only into an existing stanza. This keeps a restored copy out of the original's repository.
if [[ $1 == setup ]]; then
	stanzas=$(list_stanzas) || fail "Cannot read $REPOSITORY. Check backup.to and backup.secret."
	[[ ! $stanzas || $stanzas == "$PGBACKREST_STANZA" ]] ||
		fail "$REPOSITORY has the backups of another database. Choose another backup.to."

	is_backing_up || pgbackrest stanza-create
fi

# Each check adds 16 MB to the log, so it is skipped while the archive is known to be stuck.
stuck=$(psql -Atc "
	SELECT 1 FROM pg_ls_archive_statusdir(), pg_stat_archiver
	WHERE name LIKE '%.ready' AND modification < now() - interval '10 min' AND last_failed_time > last_archived_time")

[[ ! $stuck || $1 == setup ]] && pgbackrest check ||
	fail "The write-ahead log does not reach $REPOSITORY, and fills the primary's volume. The primary's log has" \
		"the cause. If the repository was deleted, run: clusterd job run ${CLUSTERD_JOB_NAME%-*}-setup"

read -r last_timeline full_age < <(pgbackrest info --output=json | python3 -c '
import json, sys, time
backups = json.load(sys.stdin)[0]["backup"]
full = max((b["timestamp"]["start"] for b in backups if b["type"] == "full"), default=0)
print(backups[-1]["archive"]["start"][:8] if backups else "none", int(time.time() - full))')

# A lost primary may have taken unarchived log with it. No recovery can cross such a gap.
if [[ $1 != backup ]]; then
	[[ $last_timeline != "$timeline" ]] && ! is_backing_up || exit 0
fi

type=incr
((full_age < 156 * 3600)) || type=full # six and a half days

pgbackrest backup --type=$type
