# Names and functions for the other scripts. redis-cli reads the password of the user member from REDISCLI_AUTH.
set -uo pipefail
members=("$CLUSTERD_APP_NAME"-{0,1,2}".$CLUSTERD_APP_NAME.$CLUSTERD_POD_NAMESPACE.app.cluster.local")
self=${members[CLUSTERD_ORDINAL]}

# This file exists once the volume has a full copy of the data.
synced=/data/synced

redis() { redis-cli --user member "$@"; }
ask() { timeout 2 redis-cli --user member -h "$@" 2>/dev/null; }

# find_primary prints the primary if at least two Sentinels answer, all of them agree, and no failover is in progress.
find_primary() {
	local member answer primary="" votes=0
	for member in "${members[@]}"; do
		answer=$(ask "$member" -p 26379 sentinel master main)
		[[ $answer =~ $'\nip\n'([a-z0-9.-]+) ]] || continue
		[[ $answer != *failover_in_progress* && ${primary:=${BASH_REMATCH[1]}} == "${BASH_REMATCH[1]}" ]] || return 1
		votes=$((votes + 1))
	done
	((votes >= 2)) && echo "$primary"
}
