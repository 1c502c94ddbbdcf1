# Completes a change of parameters, and gives admin and the owner of the database their passwords.
# It never uses S3, so that a leaked password can be changed during an outage.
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

# ask_patroni HOST PATH OPTION...
ask_patroni() {
	curl --silent --connect-timeout 3 --cacert "$PGSSLROOTCERT" --cert "$PGSSLCERT" --key "$PGSSLKEY" \
		"https://$1:8008/$2" "${@:3}"
}

needs_restart() { [[ $(ask_patroni "$1" "$2" --fail --max-time 10) == *'"pending_restart": true'* ]]; }

# A standby cannot have a lower max_connections, or another such limit, than its primary. So the rollout has kept the
# previous value, and the primary must restart first.
for role in primary replica; do
	for host in $MEMBERS; do
		restarts=0

		while needs_restart "$host" $role; do
			((restarts++ < 3)) || fail "$host has not taken the new parameters. Its log has the cause."

			echo "Restarting $host for its parameters: $(ask_patroni "$host" restart --max-time 600 --data '{}')"
			sleep 6 # standbys reconnect every 5 seconds
		done
	done
done

wait_for_primary

# This comes last, because apps get a new password only after the job has succeeded.
# \password sends only a hash, so no log of the server can contain the password.
printf '%s\n' '\password admin' "$ADMIN_PASSWORD" "$ADMIN_PASSWORD" '\password :"owner"' "$OWNER_PASSWORD" "$OWNER_PASSWORD" |
	psql -q -v ON_ERROR_STOP=1 -v owner="$OWNER" 2> >(grep -v '^Enter ' >&2)
