# Copies the database to an empty member, for Patroni. An interrupted copy never counts as data.
set -euo pipefail

for argument; do
	[[ $argument != --connstring=* ]] || source=${argument#*=}
done

rm -rf "$PGDATA.new"
pg_basebackup --dbname "$source" --pgdata "$PGDATA.new" --checkpoint fast
mv --no-target-directory "$PGDATA.new" "$PGDATA"
