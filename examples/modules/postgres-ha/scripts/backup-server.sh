# Lets the module's jobs read this member's data with pgBackRest, and pushes the files of WAL_SPOOL to S3.
# It needs neither PostgreSQL nor free space, so it also empties a full volume.
. /scripts/certificate.sh
. /scripts/functions.sh
shopt -s nullglob

# push NAME succeeds if the archive has that file afterwards.
push() {
	local file=/tmp/$1 status=0 found

	# pgBackRest overwrites a history file. That of a member which died in its promotion may name a timeline
	# that another member has taken since. Such a member has no standby.signal, so PostgreSQL is asked.
	if [[ $1 == *.history && $(PGCONNECT_TIMEOUT=5 psql -Atc 'SELECT pg_is_in_recovery()') != f ]]; then
		found=$(repo ls "archive/$PGBACKREST_STANZA/$(cat "$PGDATA/PG_VERSION")-1" --filter "^$1") || return
		[[ ! $found ]] || return 0
	fi

	zstd --decompress --quiet <"$WAL_SPOOL/$1.zst" >"$file" || return
	pgbackrest archive-push --io-timeout=10 --log-level-console=error "$file" || status=$?
	rm "$file"

	# 45: the archive has it with other content. That is harmless for the segment in which a timeline has ended, because
	# a recovery reads it from the next one. For any other, gaps.py reports a gap.
	((status == 45)) || return $status
	repo put "conflicts/$1-$HOSTNAME.zst" <"$WAL_SPOOL/$1.zst"
}

push_spool() {
	local file

	for file in "$WAL_SPOOL"/*.zst; do
		# The primary goes first, so that a file is usually uploaded once.
		[[ ! -e $PGDATA/standby.signal ]] || ((EPOCHSECONDS - $(stat -c %Y "$file") >= 10)) || continue

		# Without this, one damaged file would hold back all later ones. The other members have it, too.
		if ! zstd --test --quiet "$file"; then
			mv "$file" "$file.damaged"
			continue
		fi

		push "$(basename "$file" .zst)" || return
		rm -f "$file" "$PGHOST/push-failed"
	done
}

keep_pushing() {
	# With the path of the data, pgBackRest would need pg_control, which a member lacks during a reinit.
	PGBACKREST_CONFIG=/run/member/spool.conf
	PGDATA= configure_repository "$REPOSITORY" /run/secrets/backup

	while sleep 2; do
		push_spool || { touch "$PGHOST/push-failed" && sleep 3; }
	done
}

configure_repository "$REPOSITORY" /run/secrets/backup
trap 'exit 0' TERM

keep_pushing &
pgbackrest server --tls-server-address='*' --tls-server-auth="postgres=$PGBACKREST_STANZA" \
	--tls-server-ca-file="$PGSSLROOTCERT" --tls-server-cert-file="$PGSSLCERT" --tls-server-key-file="$PGSSLKEY" &

wait -n
