# Makes the first backup, and gives the owner of the database its password.
. /scripts/certificate.sh
. /scripts/functions.sh

wait_for_primary

found=$(psql -At -v database="$DATABASE" -v owner="$OWNER" <<<"
	SELECT 1 FROM pg_database, pg_roles WHERE datname = :'database' AND rolname = :'owner'")
[[ $found ]] || fail "The data has no database \"$DATABASE\" or no user \"$OWNER\"." \
	'Set database and user to those with which it was created.'

# Timeouts in parameters are meant for apps, not for backups and dumps.
for setting in statement_timeout transaction_timeout idle_session_timeout idle_in_transaction_session_timeout; do
	psql -qc "ALTER ROLE postgres SET $setting = 0"
done

[[ ! ${REPOSITORY-} ]] || bash /scripts/backup.sh setup

# This comes last, because apps get a new password only after the job has succeeded.
# \password sends only a hash, so no log of the server can contain the password.
printf '%s\n' '\password :"owner"' "$OWNER_PASSWORD" "$OWNER_PASSWORD" |
	psql -q -v ON_ERROR_STOP=1 -v owner="$OWNER" 2> >(grep -v '^Enter ' >&2)
