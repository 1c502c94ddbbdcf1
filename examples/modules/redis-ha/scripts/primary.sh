# Passes in the primary. It fails if the own Sentinel knows of a successor, because the newest primary gets the clients.
. /scripts/common.sh
[[ $(redis role) == master* ]] || exit
primary=$(redis -p 26379 sentinel get-master-addr-by-name main) || exit 0 # Sentinel restarts
[[ $primary == "$self"* ]]
