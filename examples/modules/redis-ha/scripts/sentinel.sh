# Starts Sentinel. Only the primary and the epochs are kept from its previous run. The members and their IDs are
# fixed, so a Sentinel that has lost its disk leaves no stale entry with the others, which would raise the majority.
. /scripts/common.sh
set -e
conf=/data/sentinel.conf
format_id() { sha1sum <<<"$1" | cut -c1-40; }

state="sentinel monitor main ${members[0]} 6379 2"
if [[ -s $conf ]]; then
	state=$(grep '^sentinel monitor ' $conf && sed -n '/^sentinel [a-z]*-epoch /p' $conf)
fi

umask 077
{
	cat <<END
user default off
user member on >$REDISCLI_AUTH ~* &* +@all
sentinel sentinel-user member
sentinel sentinel-pass $REDISCLI_AUTH
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel announce-ip $self
sentinel myid $(format_id "$self")
$state
sentinel auth-user main member
sentinel auth-pass main $REDISCLI_AUTH
sentinel down-after-milliseconds main 5000
sentinel failover-timeout main 10000
END
	for member in "${members[@]}"; do
		[[ $state == *" $member "* ]] || echo "sentinel known-replica main $member 6379"
		[[ $member == "$self" ]] || echo "sentinel known-sentinel main $member 26379 $(format_id "$member")"
	done
} >$conf.new
sync $conf.new
mv $conf.new $conf
exec redis-server $conf --sentinel
