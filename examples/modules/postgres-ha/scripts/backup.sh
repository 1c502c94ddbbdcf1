# backup.sh prepare   prepares the repository, and makes the first backup.
# backup.sh archive   fails unless the write-ahead log reaches the repository, and has no gap there. It makes a
#                     backup if there is none since the last failover or gap.
# backup.sh backup    makes a backup, a full one each week, and deletes what has expired.
. /scripts/certificate.sh
. /scripts/functions.sh

# pgBackRest refuses a second backup, and changes of the stanza, while one runs.
is_backing_up() {
	[[ $(psql -Atc "SELECT 1 FROM pg_stat_activity WHERE (usename, application_name) = (user, 'pgBackRest [backup]')") ]]
}

wait_for_primary

# The keys are those of the primary. The newest version of the secret may be one that the members have rejected.
mkdir /run/member/backup
psql -AtF ' ' -c "
	SELECT key, upper(encode(pg_read_binary_file('/run/secrets/backup/' || key), 'hex'))
	FROM pg_ls_dir('/run/secrets/backup') key WHERE key ~ '^(AWS|RESTIC)_[A-Z_]+$'" |
	while read -r key value; do basenc --base16 -d <<<"$value" >"/run/member/backup/$key"; done

configure_repository "$REPOSITORY" /run/member/backup

primary=$(psql -AtF ' ' -c "
	SELECT pg_walfile_name(pg_current_wal_lsn()), current_setting('data_directory'),
		pg_read_file('/proc/sys/kernel/hostname')")
read -r segment data member <<<"$primary"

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
if [[ $1 == prepare ]]; then
	id=$(psql -Atc "SELECT pg_read_file('database-id', 0, 36, true)")
	check_repository "$id"

	[[ ! $id ]] || repo put --raw "owners/$id" <<<"$id"
	is_backing_up || pgbackrest stanza-create
fi

pgbackrest check ||
	fail "The write-ahead log does not reach S3, and fills the members' volumes. Their logs have the cause." \
		"If the repository was deleted, run: clusterd job run ${CLUSTERD_JOB_NAME%-*}-prepare"

read -r last_timeline full_age < <(pgbackrest info --output=json | python3 -c '
import json, sys, time
backups = json.load(sys.stdin)[0]["backup"]
full = max((b["timestamp"]["start"] for b in backups if b["type"] == "full"), default=0)
print(backups[-1]["archive"]["start"][:8] if backups else "none", int(time.time() - full))')

type=incr
((full_age < 156 * 3600)) || type=full # six and a half days

back_up() { pgbackrest backup --type=$type; }

if [[ $1 == backup ]]; then
	back_up
elif [[ $last_timeline != "${segment:0:8}" ]]; then
	# The last backup may end in log that the new primary never had.
	is_backing_up || back_up
fi

[[ $1 == archive ]] || exit 0

check_gaps() { python3 /scripts/gaps.py "$segment"; }

check_gaps 2>/dev/null && exit 0
sleep 20 # a standby may be about to push the files

status=0
check_gaps || status=$?
((status == 3)) && ! is_backing_up || exit $status

back_up
check_gaps
