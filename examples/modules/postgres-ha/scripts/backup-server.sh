# Lets the module's jobs read this member's data with pgBackRest.
. /scripts/certificate.sh
. /scripts/functions.sh

configure_repository "$REPOSITORY" /run/secrets/backup

exec pgbackrest server --tls-server-address='*' --tls-server-auth="postgres=$PGBACKREST_STANZA" \
	--tls-server-ca-file="$PGSSLROOTCERT" --tls-server-cert-file="$PGSSLCERT" --tls-server-key-file="$PGSSLKEY"
