# trust-extensions.sh ROOT lets the owner of a database create these extensions, as it can those that PostgreSQL trusts.
# Their scripts then run as a superuser, so they must name nothing that the owner could have created: earthdistance does.
set -eu

for name in autoinc bloom insert_username moddatetime pg_stat_statements sslinfo vector; do
	echo 'trusted = true' >>"$1/usr/share/postgresql/17/extension/$name.control"
done
