# shellcheck shell=bash
# Keeps the first member from starting the database on a restored volume. That would drop the commits since the
# volume's backup, and send an older history into the archive. It changes no data.
. /scripts/certificate.sh
. /scripts/functions.sh

trap 'exit 1' TERM # the first process of a container ignores it otherwise

[[ $CLUSTERD_ORDINAL == 0 && -e $PGDATA/PG_VERSION ]] || exit 0

until state=$(etcdctl get "/service/$CLUSTERD_APP_NAME/initialize" 2>/dev/null); do
	echo "Waiting for a quorum of $CLUSTERD_APP_NAME-etcd."
	sleep 1
done

[[ ! $state ]] || exit 0 # Patroni knows which members may become the primary

configure_repository "$REPOSITORY" /run/secrets/backup
stanzas=$(list_stanzas) || fail "Cannot read $REPOSITORY. Check backup.to and backup.secret."
[[ $stanzas ]] || exit 0

last=$(pgbackrest info --output=json | python3 -c '
import json, sys
print(*[archive["max"] or "" for archive in json.load(sys.stdin)[0]["archive"][-1:]])')
redo=$(LC_ALL=C pg_controldata | sed -n 's/^Latest checkpoint.s REDO WAL file: *//p')

# PostgreSQL keeps a note of each segment that it has completed since its last checkpoint.
note=$PGDATA/pg_wal/archive_status/$last
[[ $last < $redo || -e $note.done || -e $note.ready ]] ||
	fail "The data of this member is older than the archive in $REPOSITORY, and etcd knows of no primary." \
		'Unless another member still has its data, restore the archive: see "Recover from a disaster" in the guide.'
