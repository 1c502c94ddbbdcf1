# Runs the entrypoint of the image with the superuser admin. Before that, it sets the passwords, which the image does only
# for new data, and makes POSTGRES_USER a plain owner. The arguments are parameters, as --name=value.
set -euo pipefail
entrypoint=(postgres-entrypoint)
if command -v docker-entrypoint.sh >/dev/null; then
	entrypoint=(docker-entrypoint.sh postgres)
fi
entrypoint=(env POSTGRES_USER=admin POSTGRES_PASSWORD="$ADMIN_PASSWORD" "${entrypoint[@]}")
# The owner may create these extensions, too. Their scripts then run as a superuser, so they must name nothing that the
# owner could have created: earthdistance does.
for name in autoinc bloom insert_username moddatetime pg_stat_statements sslinfo vector; do
	for file in /usr/{,local/}share/postgresql/{,*/}extension/$name.control; do
		[[ ! -w $file ]] || echo 'trusted = true' >>"$file"
	done
done
# The entrypoint has created the data when it has become a server that is ready.
if [[ ! -s $PGDATA/PG_VERSION ]]; then
	"${entrypoint[@]}" -c listen_addresses= &
	until [[ $(cat "$PGDATA/postmaster.pid" 2>/dev/null) == $!$'\n'*$'\n'ready* ]]; do
		kill -0 $! 2>/dev/null || exit 1
		sleep 0.1
	done
	kill -INT $!
	wait $!
fi
as=()
if [[ $(id -u) == 0 ]]; then
	as=(setpriv --reuid=postgres --regid=postgres --clear-groups)
fi
# This refuses a wrong parameter before the data is opened.
"${as[@]}" postgres -D "$PGDATA" "$@" -C port >/dev/null
# The data may not open without a parameter, such as wal_level with a logical slot. Those are left out that could record
# a password, hide an error or refuse the statements.
parameters=()
for parameter; do
	case ${parameter%%=*} in
	--log_* | --debug_* | --lc_messages | --default_transaction_* | *.*) ;;
	*) parameters+=("$parameter") ;;
	esac
done
# Prints text as an SQL literal, on one line: an empty line after a semicolon would end the statement.
quote() {
	local text=${1//\\/\\\\}
	text=${text//\'/\'\'}
	printf "E'%s'" "${text//$'\n'/\\n}"
}
# Errors are logged without the statement, because it contains a password. PG_GRANDPARENT_PID makes PostgreSQL ignore the
# lock file of a killed container, whose process had the same PID. OID 10 has created the data, and stays a superuser.
# The owner may have dropped its database.
failed=0
said=$(PG_GRANDPARENT_PID=$$ "${as[@]}" postgres --single -j -D "$PGDATA" "${parameters[@]}" \
	-c log_min_error_statement=panic -c pg_stat_statements.track=none -c search_path=pg_catalog postgres 2>&1 >/dev/null <<END
DO 'BEGIN CREATE USER admin SUPERUSER; EXCEPTION WHEN duplicate_object THEN END';
DO 'BEGIN ASSERT (SELECT rolsuper FROM pg_roles WHERE rolname = ''admin''), ''The data has another role admin. Rename it.''; END';
DO 'BEGIN CREATE USER "$POSTGRES_USER"; EXCEPTION WHEN duplicate_object THEN END';
ALTER USER admin RESET role;
ALTER USER admin LOGIN PASSWORD $(quote "$ADMIN_PASSWORD");
ALTER USER "$POSTGRES_USER" CREATEDB PASSWORD $(quote "$POSTGRES_PASSWORD");
DO 'BEGIN ALTER DATABASE "$POSTGRES_DB" OWNER TO "$POSTGRES_USER"; EXCEPTION WHEN invalid_catalog_name THEN END';
DO 'BEGIN IF to_regrole(''"$POSTGRES_USER"'') = 10
THEN RAISE WARNING ''$POSTGRES_USER stays a superuser. To end that, restore a dump into a new database.'';
ELSE ALTER USER "$POSTGRES_USER" NOSUPERUSER; END IF; END';
END
) || failed=$?
printf '%s\n' "$said" >&2
[[ $failed == 0 && $said != *ERROR:* ]]
exec "${entrypoint[@]}" "$@"
