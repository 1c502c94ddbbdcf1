# Starts a member of etcd. One that has lost its disk replaces its previous self.
. /scripts/certificate.sh

peers=() members=()
for host in $DNS_NAMES; do
	members+=("${host%%.*}=https://$host:2380")
	[[ $host == "$OWN_HOST" ]] || peers+=("$host")
done

ctl() { ETCDCTL_ENDPOINTS=https://${peers[0]}:2379,https://${peers[1]}:2379 etcdctl --command-timeout 3s "$@"; }
is_new() { timeout 2 bash -c "</dev/tcp/$1/2382" 2>/dev/null; }

join() {
	local list id
	list=$(ctl member list 2>/dev/null) || return

	# Only a member that has run has a client address.
	id=$(grep -F "$OWN_HOST:2379" <<<"$list" | cut -d, -f1)
	[[ ! $id ]] || ctl member remove "$id" || return
	[[ ! $id && $list == *"$OWN_HOST:2380"* ]] || ctl member add "$HOSTNAME" --peer-urls "https://$OWN_HOST:2380"
}

# Until it has been part of a quorum, a member listens on port 2382. A new cluster needs that of
# all three, because a peer that is silent may have data.
if [[ ! -e /data/joined ]]; then
	(
		openssl s_server -quiet -www -nocert -accept 2382 2>/dev/null &
		until curl --silent --fail --output /dev/null http://127.0.0.1:2381/health; do sleep 1; done
		touch /data/joined
		sync /data
		kill $!
	) &
fi

state=existing
until [[ -d /data/etcd/member/wal ]] || join; do
	if is_new "${peers[0]}" && is_new "${peers[1]}"; then
		state=new
		break
	fi

	echo 'This member has no data. Waiting for a quorum of the others, or until both are new, too.'
	sleep 1
done

# Peers are verified by their certificate, not by their address, which changes.
exec etcd --name "$HOSTNAME" --data-dir /data/etcd --log-level warn \
	--initial-cluster "$(IFS=,; echo "${members[*]}")" --initial-cluster-state $state \
	--heartbeat-interval 150 --election-timeout 1500 \
	--auto-compaction-retention 10m --snapshot-count 1000 --max-wals 2 \
	--listen-metrics-urls http://0.0.0.0:2381 \
	--listen-client-urls https://0.0.0.0:2379 --advertise-client-urls "https://$OWN_HOST:2379" \
	--listen-peer-urls https://0.0.0.0:2380 --initial-advertise-peer-urls "https://$OWN_HOST:2380" \
	--client-cert-auth --trusted-ca-file "$ETCDCTL_CACERT" --cert-file "$ETCDCTL_CERT" --key-file "$ETCDCTL_KEY" \
	--peer-client-cert-auth --peer-trusted-ca-file "$ETCDCTL_CACERT" \
	--peer-cert-file "$ETCDCTL_CERT" --peer-key-file "$ETCDCTL_KEY" --experimental-peer-skip-client-san-verification
