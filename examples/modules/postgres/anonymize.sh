# shellcheck shell=bash
# Turns a restored backup in /data into a copy for another namespace. The arguments are the name of the database, the
# SQL that anonymizes it, share.columns as JSON (null for all data), and optionally shared_preload_libraries. The modules
# postgres and postgres-ha have the same file.
#
# An UPDATE leaves the old rows in the table, its indexes, the statistics and the write-ahead log. So the copy is a new
# cluster with a dump of the result. It has no passwords, no other database, and no settings that lead to an archive.
set -euo pipefail
shopt -s dotglob
export PGDATA=/data/pgdata PGHOST=/tmp PGUSER=admin
export PGOPTIONS='-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0'
database=$1 sql=$2 columns=$3 libraries=${4-}

as=()
if [[ $(id -u) == 0 ]]; then
	as=(setpriv --reuid=postgres --regid=postgres --clear-groups)
fi

# The data may need these parameters of the module, which its own files lack.
read_control() { LC_ALL=C pg_controldata | sed -n "s/^$1 setting: *//p"; }
limits="-c max_prepared_transactions=$(read_control max_prepared_xacts)"
limits+=" -c max_locks_per_transaction=$(read_control max_locks_per_xact)"

# Nothing needs to be flushed: the node discards these files after a power cut.
start() {
	"${as[@]}" pg_ctl start --wait --timeout 3600 -o "-c listen_addresses= -c port=5432 -c ssl=off \
		-c unix_socket_directories=/tmp -c hba_file=/tmp/hba.conf -c ident_file=/dev/null -c logging_collector=off \
		-c archive_mode=off -c synchronous_standby_names= -c max_logical_replication_workers=0 -c autovacuum=off \
		-c fsync=off -c wal_keep_size=0 -c min_wal_size=32MB -c max_wal_size=64MB -c checkpoint_warning=0 $limits $*"
}

query() { psql -XAt -v ON_ERROR_STOP=1 -d template1 -c "$1"; }

fail() {
	echo "$*" >&2
	exit 1
}

# anonymize DATABASE SQL fails unless all of the SQL has taken effect. The exit code of psql does not say that: it is
# also 0 after a rollback, for a text that is only a comment, and if \quit or the data of a COPY hides the rest.
anonymize() {
	local first output lost
	first=$(query 'SELECT txid_current()')

	# psql prints a line for each statement. COMMIT ends a transaction that the SQL has left open.
	output=$(psql -X -v ON_ERROR_STOP=1 -d "$1" -f - -c 'SET client_min_messages = error' -c COMMIT \
		<<<"$2"$'\n;\n\\echo end of SQL :LAST_ERROR_SQLSTATE')
	echo "$output"

	[[ $output == *$'end of SQL 00000\nSET\nCOMMIT' ]] || fail 'share.anonymize has not run to its end without an error.'
	[[ $output != 'end of SQL'* ]] || fail 'share.anonymize has no statement.'

	lost=$(query "SELECT count(*) FROM generate_series($first, txid_current() - 1) id WHERE txid_status(id) <> 'committed'")
	[[ $lost == 0 ]] || fail 'share.anonymize has made changes that were not committed, as after ROLLBACK or EXCEPTION.'
}

# check_columns DATABASE JSON fails if a dump would have a table or a column that the JSON does not list.
#
# A partition has the columns of its table, and is reviewed with it. Views, materialized views and foreign tables need no
# review, because a dump has none of their rows. Large objects count as one table.
check_columns() {
	local report
	report=$(PGCLIENTENCODING=UTF8 psql -XAtq -v ON_ERROR_STOP=1 -v reviewed="$2" -d "$1" <<'END'
SET search_path = pg_catalog;
SET standard_conforming_strings = on;
WITH tables AS (
  -- Only a name with a dot or a quote is quoted. Otherwise the table "a.b" could pass as the table b of the schema a.
  SELECT (SELECT string_agg(CASE WHEN part ~ '[."]' THEN quote_ident(part) ELSE part END, '.')
          FROM unnest(ARRAY[nullif(nspname::text, 'public'), relname::text]) part) AS name,
         ARRAY(SELECT attname::text FROM pg_attribute
               WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum) AS columns
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p') AND NOT relispartition AND relpersistence <> 't'
    AND c.oid >= 16384 -- initdb has created those below
  UNION ALL
  SELECT 'pg_catalog.pg_largeobject', '{data}' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
), unlisted AS (
  -- HCL reads ${ and %{ in a string as the start of a template.
  SELECT name, CASE WHEN listed IS NULL THEN ARRAY[name] ELSE missing END AS news,
         regexp_replace(to_jsonb(name)::text || ' = ' || to_jsonb(columns)::text, '([$%])\{', '\1\1{', 'g') AS line
  FROM tables,
    LATERAL (SELECT :'reviewed'::jsonb -> name AS listed) l,
    LATERAL (SELECT ARRAY(SELECT name || '.' || c FROM unnest(columns) c WHERE NOT listed ? c) AS missing) m
  WHERE listed IS NULL OR missing <> '{}'
), report AS (
  SELECT string_agg(line, E'\n' ORDER BY name) AS lines, string_agg(line, ', ' ORDER BY name) AS one_line,
         regexp_replace(string_agg(array_to_string(news, ', '), ', ' ORDER BY name), '[[:cntrl:]]', ' ', 'g') AS news
  FROM unlisted HAVING count(*) > 0
)
-- The owner's event quotes the lines with copy_failed:, which must be short.
SELECT format(E'Not reviewed: %s\nLines for share.columns:\n\n%s\n\n'
    'copy_failed: share.columns lacks %s.\n'
    'copy_failed: Let share.anonymize remove any personal data from there, and then put %s',
  news, lines, CASE WHEN length(news) > 250 THEN left(news, 250) || '...' ELSE news END,
  CASE WHEN octet_length(one_line) > 450 THEN 'the lines from the log into share.columns.'
       ELSE 'this into share.columns: { ' || one_line || ' }.' END)
FROM report;
END
	)

	[[ -z $report ]] || fail "$report"
}

# drop_settings removes the settings of roles and databases that have a dot in their name. Apps keep their keys there,
# such as app.jwt_secret. PostgreSQL's own settings have no dot.
drop_settings() {
	psql -Xq -v ON_ERROR_STOP=1 -d template1 <<'END'
UPDATE pg_db_role_setting SET setconfig = ARRAY(SELECT s FROM unnest(setconfig) s WHERE s !~ '^[^=]*[.]');
DELETE FROM pg_db_role_setting WHERE setconfig = '{}';
END
}

# The backup is of a running database, perhaps of a standby.
find /data -mindepth 1 -maxdepth 1 ! -name pgdata -exec rm -rf {} +
rm -rf "$PGDATA"/{postmaster.pid,standby.signal,pg_replslot/*}
echo 'local all all trust' >/tmp/hba.conf
start ${libraries:+-c "shared_preload_libraries=${libraries// /}"}

# Prepared transactions would keep their locks, and user mappings have the passwords of other servers.
psql -Xq -v ON_ERROR_STOP=1 -d "$database" <<'END'
SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database() \gexec
DELETE FROM pg_user_mapping;
END
anonymize "$database" "$sql"

# Both follow the SQL, which may create or drop tables, and whose triggers may read the settings.
[[ $columns == null ]] || check_columns "$database" "$columns"
drop_settings

# OID 10 has created the data. It must do so again, because it has granted the memberships of roles.
founder=$(query 'SELECT rolname FROM pg_roles WHERE oid = 10')
creation=$(query "SELECT format('CREATE ROLE %I;', rolname) FROM pg_roles WHERE oid = 10")
encoding=$(query 'SHOW server_encoding')
locale=$(query 'SELECT datcollate FROM pg_database WHERE datname = current_database()')
libraries=$(query 'SHOW shared_preload_libraries')

pg_dumpall --roles-only --no-role-passwords | grep -vxF "$creation" >/data/roles.sql
pg_dump --format custom --compress 1 --no-subscriptions --file /data/dump -d "$database"
"${as[@]}" pg_ctl stop --mode immediate

rm -rf "${PGDATA:?}"/*
"${as[@]}" initdb --username "$founder" --encoding "$encoding" --locale "$locale" --data-checksums --no-sync \
	--auth-local trust --auth-host scram-sha-256 --no-instructions
echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
"${as[@]}" tee "$PGDATA/database-id" </proc/sys/kernel/random/uuid >/dev/null # see check_repository of postgres-ha

export PGUSER=$founder
start -c wal_level=minimal -c max_wal_senders=0 -c "shared_preload_libraries=${libraries// /}"
psql -Xq -v ON_ERROR_STOP=1 -d template1 -f /data/roles.sql
pg_restore --exit-on-error --clean --if-exists --create --no-tablespaces -d template1 /data/dump
psql -Xq -v ON_ERROR_STOP=1 -d "$database" -c ANALYZE
"${as[@]}" pg_ctl stop --timeout 3600

# Patroni starts the data as a standby, which PostgreSQL refuses if its last run had wal_level=minimal.
start
"${as[@]}" pg_ctl stop --timeout 3600

rm /data/dump /data/roles.sql
