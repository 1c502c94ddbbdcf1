# Judges a restored backup in /data: PostgreSQL must recover it, and all tables and indexes must be
# readable and agree with each other. The arguments are a superuser and the name of the database.
set -euo pipefail
export PGDATA=/data/pgdata PGHOST=/tmp PGUSER=$1 PGDATABASE=$2
export PGOPTIONS='-c search_path=pg_catalog' # the owner's operators would run as the superuser
as=()
if [[ $(id -u) == 0 ]]; then
	as=(setpriv --reuid=postgres --regid=postgres --clear-groups)
fi
# The backup is of a running database. This copy accepts no connections from the network, and
# archives nothing. It lacks the module's parameters, which replication slots and prepared transactions need.
rm -rf "$PGDATA/postmaster.pid" "$PGDATA"/pg_replslot/*
prepared=$(LC_ALL=C pg_controldata | sed -n 's/^max_prepared_xacts setting: *//p')
echo 'local all all trust' >/tmp/hba.conf
"${as[@]}" pg_ctl start --wait --timeout 3600 \
	-o "-c listen_addresses= -c unix_socket_directories=/tmp -c hba_file=/tmp/hba.conf -c archive_mode=off" \
	-o "-c max_prepared_transactions=$prepared"
psql -Atc "SELECT count(*) || ' tables' FROM pg_stat_user_tables"
pg_amcheck --all --install-missing --heapallindexed
"${as[@]}" pg_ctl stop --mode immediate
