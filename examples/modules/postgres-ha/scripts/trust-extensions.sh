# trust-extensions.sh ROOT lets the owner of a database create these extensions, as it can those that PostgreSQL trusts.
# None of them gives it files, the network or the data of others. It runs when the image is built.
set -eu

for name in amcheck autoinc bloom earthdistance insert_username moddatetime pg_buffercache pg_prewarm \
	pg_stat_statements pgrowlocks pgstattuple sslinfo vector; do
	echo 'trusted = true' >>"$1/usr/share/postgresql/17/extension/$name.control"
done
