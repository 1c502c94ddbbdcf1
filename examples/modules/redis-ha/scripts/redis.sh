# Starts Redis in the role that the Sentinels agree on.
. /scripts/common.sh
trap exit TERM # as PID 1, it would ignore the signal while it waits

# An empty member has the priority 0, which Sentinel never promotes. ready.sh raises it.
is_empty() { [[ $(ask "$1" config get replica-priority) == *$'\n0' ]]; }

are_others_empty() {
	local member
	for member in "${members[@]}"; do
		[[ $member == "$self" ]] || is_empty "$member" || return 1
	done
}

can_start() {
	if [[ $primary == "$self" ]]; then
		# The replicas would copy an empty primary, so it waits until Sentinel has promoted one of them.
		[[ -e $synced ]] || are_others_empty
	else
		# After a cold start, Sentinel cannot tell which replica is newer. So the primary gets time to return.
		[[ ! -e $synced || $(ask "$primary" role) == master* ]] || ((SECONDS > 30))
	fi
}

until primary=$(find_primary) && can_start; do
	echo "waiting for a primary with data; the Sentinels agree on: ${primary:-none}"
	sleep 1
done

role="replicaof $primary 6379"
if [[ $primary == "$self" ]]; then
	role=""
	touch $synced && sync $synced /data || exit
fi

priority=0
[[ ! -e $synced ]] || priority=100

exec redis-server - <<END
$PARAMETERS
dir /data
appendonly yes
user default on >$PASSWORD ~* &* +@all -@admin
user member on >$REDISCLI_AUTH ~* &* +@all
masteruser member
masterauth $REDISCLI_AUTH
replica-announce-ip $self
replica-priority $priority
$role
END
