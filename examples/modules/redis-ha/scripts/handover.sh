# Hands the role of the primary over before it stops. If that fails, Sentinel fails over after the stop.
. /scripts/common.sh
[[ $(redis info replication) =~ role:master.*connected_slaves:([1-9]) ]] || exit 0
replicas=${BASH_REMATCH[1]}

# Sentinel leaves the previous primary writable, and may choose any replica. So refuse writes, and wait until all
# replicas have the last one. WAIT needs something to replicate from its own connection.
answers=$(redis <<END
config set min-replicas-to-write 99
publish handover $self
wait $replicas 5000
END
)
[[ $answers == OK*$'\n'"$replicas" ]] || exit

until primary=$(find_primary) && [[ $primary != "$self" ]]; do
	((SECONDS < 25)) || exit
	[[ $primary != "$self" ]] || redis -p 26379 sentinel failover main
	sleep 0.5
done
