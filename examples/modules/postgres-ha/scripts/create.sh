# Runs before each new pod of a member. It rejects invalid settings, and in the first member of a
# new module it creates or restores the database.
. /scripts/certificate.sh
. /scripts/functions.sh

trap 'exit 1' TERM # the first process of a container ignores it otherwise

touch /tmp/postgresql.auto.conf
version=$(postgres -D /tmp -c config_file=/etc/parameters.conf -C server_version_num) ||
	fail 'PostgreSQL rejects a value of parameters.'

if [[ -e $PGDATA/PG_VERSION && $(<"$PGDATA/PG_VERSION") != $((version / 10000)) ]]; then
	fail "The data is of PostgreSQL $(<"$PGDATA/PG_VERSION"), and the image has $((version / 10000))." \
		'A major upgrade needs a new module.'
fi

check_backup_settings /run/secrets/backup

[[ $CLUSTERD_ORDINAL == 0 && ! -e $PGDATA/PG_VERSION ]] || exit 0

is_empty() {
	local url=https://$CLUSTERD_APP_NAME-$1.$MEMBER_DOMAIN:8008/patroni
	[[ $(curl --silent --max-time 3 --cacert "$PGSSLROOTCERT" "$url") == *'"role": "uninitialized"'* ]]
}

# An empty volume does not mean that the database is new: this member may have lost its disk.
while true; do
	if state=$(etcdctl get "/service/$CLUSTERD_APP_NAME/initialize" 2>/dev/null); then
		[[ ! $state ]] || exit 0 # Patroni copies the data from the primary
		is_empty 1 && is_empty 2 && break
	fi

	echo 'Waiting for etcd and the other members, to learn whether the database exists.'
	sleep 1
done

if [[ ${REPOSITORY-} ]]; then
	stanzas=$(list_stanzas) || fail "Cannot read $REPOSITORY. Check backup.to and backup.secret."

	[[ ! $stanzas ]] || fail "$REPOSITORY has the backups of an earlier database, so this one does not start." \
		"To restore them, set from.repository to that URL, and give the module another backup.to or name." \
		"To start empty, change only backup.to or name."
fi

# The data gets its name when it is complete.
final=$PGDATA
PGDATA=$final.new
rm -rf "$PGDATA"

start_alone() {
	echo 'local all all trust' >/tmp/pg_hba.conf
	postgres -c listen_addresses= -c unix_socket_directories="$PGHOST" -c hba_file=/tmp/pg_hba.conf \
		-c ident_file=/dev/null -c archive_mode=off -c synchronous_standby_names= -c hot_standby=off \
		-c shared_buffers=64MB -c logging_collector=off -c max_logical_replication_workers=0 &

	until pg_isready --quiet; do
		kill -0 $! 2>/dev/null || return 1
		sleep 1
	done
}

create() {
	initdb --data-checksums --encoding UTF8 --locale C.UTF-8 --auth peer --no-instructions
	start_alone

	psql -q -v ON_ERROR_STOP=1 -v database="$DATABASE" -v owner="$OWNER" <<-'END'
		CREATE USER metrics IN ROLE pg_monitor;
		CREATE USER admin SUPERUSER;
		CREATE USER :"owner" CREATEDB IN ROLE pg_read_all_stats; -- for the tests of frameworks, and the lag of standbys

		-- The owner must not see the statements of superusers, which may have passwords.
		SELECT format('ALTER USER %I SET %s', rolname, setting)
		FROM pg_roles, unnest('{track_activities = off, pg_stat_statements.track = none}'::text[]) setting
		WHERE rolsuper \gexec

		CREATE DATABASE :"database" OWNER :"owner";
	END
}

restore() {
	local target=() last reached
	if [[ $FROM_TIME != latest ]]; then
		target=(--type=time --target="$(date -u -d "$FROM_TIME" '+%F %T.%6N+00')" --target-action=promote)
	fi

	configure_repository "$FROM_REPOSITORY" /run/secrets/from
	PGBACKREST_STANZA=$(list_stanzas) || fail "Cannot read $FROM_REPOSITORY. Check from."
	[[ $PGBACKREST_STANZA ]] || fail "$FROM_REPOSITORY has no backups. Check from."
	export PGBACKREST_STANZA
	configure_repository "$FROM_REPOSITORY" /run/secrets/from # again, for that stanza

	last=$(pgbackrest info --output=json | python3 -c '
import json, sys
print(*[archive["max"] for archive in json.load(sys.stdin)[0]["archive"][-1:]])')

	# PostgreSQL takes an exit code below 126 for the end of the archive, but only 1 means that.
	pgbackrest restore --log-level-console=info "${target[@]}" \
		--recovery-option='restore_command=pgbackrest archive-get %f "%p" || exit $(($? == 1 ? 1 : 255))' ||
		fail "Cannot restore a backup that ends before $FROM_TIME. Check from.at and from.secret."

	start_alone || fail "Cannot recover to $FROM_TIME. If the archive has no later commit, set from.at = \"latest\"."

	# PostgreSQL takes a gap for the end of the archive. The first 8 digits of these names are the timeline.
	reached=$(psql -Atc 'SELECT pg_walfile_name(pg_current_wal_lsn())')
	if [[ $FROM_TIME == latest && ${reached:8} < ${last:8} ]]; then
		fail "The archive has a gap at $reached, so the commits up to $last cannot be restored. To go on" \
			'without them, set from.at to the second before the "last completed transaction" of this log.'
	fi

	# The copy would take changes away from the original's subscriptions.
	psql -qc 'UPDATE pg_subscription SET subenabled = false'

	sed -i -E '/^(restore_command|recovery_target)/d' "$PGDATA/postgresql.auto.conf"
	rm -f "$PGDATA/patroni.dynamic.json"
}

if [[ ${FROM_REPOSITORY-} ]]; then
	restore
else
	create
fi

pg_ctl stop --timeout 3600

# For check_repository. Standbys copy it with the data, and a restored database must not keep that of its original.
cat /proc/sys/kernel/random/uuid >"$PGDATA/database-id"

mv --no-target-directory "$PGDATA" "$final"
sync --file-system "$final"
