# Passes in a primary that has loaded its data, and in a replica that is in sync.
. /scripts/common.sh
info=$(redis info persistence replication)
[[ $info == *$'\nloading:0'* ]] || exit
[[ $info == *role:master* || $info == *master_link_status:up* ]] || exit

# Sentinel may promote a new replica once its first copy is on the disk.
if [[ $info == *slave_priority:0* ]]; then
	[[ $info == *aof_rewrite_in_progress:0*aof_rewrite_scheduled:0*aof_last_bgrewrite_status:ok* ]] || exit
	touch $synced && sync $synced /data && redis config set replica-priority 100
fi
