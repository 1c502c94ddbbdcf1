#!/bin/sh
# Runs nginx with Terraform on a local cluster with three nodes, for `make demo`.
#   demo.sh up      build what is needed, and then start
#   demo.sh start   start the cluster, or any missing parts of it, and apply the example
#   demo.sh down    remove the cluster and the Terraform state
# If this machine cannot run containers, or with SIMULATED=yes, the nodes are simulated.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
clusterd=$root/bin/clusterd
export CLUSTERD_DEV="${DEMO_NAME:-demo}" # whichever cluster the calling shell uses
export CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1
unset CLUSTERD_NAMESPACE TF_WORKSPACE

cd "$root"
. .ci/local.sh

if [ -t 1 ]; then
	color='' bold=$(printf '\033[1m') plain=$(printf '\033[0m')
else
	color=-no-color bold='' plain=''
fi

say() { printf '\n%s== %s%s\n' "$bold" "$*" "$plain"; }

# quietly COMMAND... shows the output only after a failure.
quietly() { output=$("$@" 2>&1) || { printf '%s\n' "$output"; exit 1; }; }

# choose_nodes sets obstacle, which is empty for real nodes.
choose_nodes() {
	if [ -t 0 ] && [ "${SIMULATED:-no}" = no ] && [ "$(uname -s)" = Linux ] && [ "$(id -u)" != 0 ]; then
		sudo -p 'Real containers need root. Password of %p, or Ctrl-D for simulated nodes: ' true 2>/dev/null || true
	fi

	obstacle=$(find_obstacle 'sudo -n')
	confirm_nodes
}

# confirm_nodes lets an existing cluster keep its kind of nodes, and announces simulated ones.
confirm_nodes() {
	if [ -z "$obstacle" ] && [ -d "${XDG_CACHE_HOME:-$HOME/.cache}/clusterd/simulated/$CLUSTERD_DEV" ]; then
		obstacle='an earlier demo has started them. For real containers, run make demo-down first.'
	elif [ -n "$obstacle" ] && [ -d "/var/lib/clusterd/dev/$CLUSTERD_DEV" ]; then
		echo "The demo already has real nodes, but $obstacle For simulated nodes, run make demo-down first." >&2
		exit 1
	fi

	[ -z "$obstacle" ] || print_notice
}

print_notice() { echo "${bold}No container runs: the nodes are simulated, because $obstacle$plain"; }

start() {
	trap '[ $? = 0 ] || echo "To start from scratch: make demo-down demo" >&2' EXIT
	cd "$here"

	# The state may be left from a cluster that was removed without make demo-down. The current ID has no effect.
	CLUSTERD_LOST_CLUSTER=$(sed -n 's/.*"cluster_id": *"\([^"]*\)".*/\1/p' terraform.tfstate 2>/dev/null | head -n 1)
	export CLUSTERD_LOST_CLUSTER

	if [ -z "$obstacle" ]; then start_real; else start_simulated; fi
}

start_real() {
	say "Starting a cluster with one server and three nodes, each in its own network namespace"
	"$clusterd" dev up --nodes 3 || { echo 'For a demo without containers: make demo SIMULATED=yes' >&2; exit 1; }
	env=$("$clusterd" dev env)
	eval "$env"

	say "Loading the images onto every node"
	quietly "$clusterd" image load --all-namespaces "$root/.cache/images/nginx-1.0.tar" "$root/.cache/images/nginx-2.0.tar"

	say "Running ${TERRAFORM##*/} apply in examples/nginx"
	quietly "$TERRAFORM" init -input=false $color
	"$TERRAFORM" apply -input=false -auto-approve $color

	say "The cluster"
	"$clusterd" get nodes
	echo
	"$clusterd" get pods -o wide
	echo
	"$clusterd" get services
	echo
	"$clusterd" get routes

	say "Sending requests to the service until every replica has answered"
	request_replicas
	print_tour
	request_route
}

# start_simulated shows no plan, outputs or IP addresses of pods, because no address would answer.
start_simulated() {
	say "Starting a cluster with one server and three simulated nodes"
	quietly "$clusterd" dev up --nodes 3 --simulated
	env=$("$clusterd" dev env 2>/dev/null)
	eval "$env"

	say "Running ${TERRAFORM##*/} apply in examples/nginx"
	quietly "$TERRAFORM" init -input=false $color
	quietly "$TERRAFORM" apply -input=false -auto-approve -no-color
	printf '%s\n' "$output" | grep -E '^(clusterd_|Apply complete)'

	say "The cluster"
	"$clusterd" get apps
	echo
	"$clusterd" get pods | awk 'NR == 1 { width = index($0, "  IP ") } { print substr($0, 1, width) }'

	print_tour
	echo
	print_notice
}

# request_replicas sends requests to the service on each node, until every pod of the app has answered.
request_replicas() {
	waiting=$("$clusterd" get pods | awk '$2 == "1/1" && /^web-/ { print $1 }')
	urls=$("$TERRAFORM" output -json urls | tr '][",' '    ')

	for _ in $(seq 70); do
		for url in $urls; do
			page=$(curl -fsS --noproxy '*' --max-time 30 "$url")
			pod=$(echo "$page" | sed -n 's/.*answered by <b>\(.*\)<\/b>.*/\1/p')
			if echo "$waiting" | grep -qx "$pod"; then
				echo "$url  $(echo "$page" | sed -n 's/.*<h1>\(.*\)<\/h1>.*/\1/p'), answered by $pod"
				waiting=$(echo "$waiting" | grep -vx "$pod") || return 0
			fi
		done
	done

	echo "these replicas did not answer:" $waiting >&2
	return 1
}

# request_route prints and sends an HTTPS request. The host has no DNS record, so curl gets the address of a node.
request_route() {
	url=$("$TERRAFORM" output -raw url)
	address=$("$TERRAFORM" output -raw address)
	"$clusterd" route ca >route-ca.crt

	say "The app answers at $url"
	echo "  curl --cacert '$here/route-ca.crt' --connect-to ::$address: $url"
	curl --cacert route-ca.crt --connect-to "::$address:" "$url" \
		-fsS --noproxy '*' --max-time 30 -o /dev/null -w '  HTTP/%{http_version} %{http_code}\n'
	echo "  For a browser, add \"$address ${url#https://}\" to /etc/hosts. It warns, because the cluster's own authority signed the certificate."
}

print_tour() {
	terraform=${TERRAFORM#"$root/bin/"}
	suggest() { printf '  %-44s # %s\n' "$1" "$2"; }

	say "What to try next"
	echo '  eval "$(bin/clusterd dev env --name '"$CLUSTERD_DEV"')"; export PATH="$PWD/bin:$PATH"; cd examples/nginx'
	suggest "$terraform plan" 'no changes'
	suggest "$terraform apply -var image=nginx:2.0" 'a rolling update; watch it with: clusterd get pods -w'
	suggest "$terraform apply -var image=nginx:missing" 'fails with the cause, and the previous version stays'
	suggest 'clusterd describe app web' 'its rollouts, pods and events'
	if [ -z "$obstacle" ]; then
		suggest 'clusterd logs -f app/web' 'the logs of all replicas'
		suggest 'clusterd dev node stop 2' 'like a power failure; then: clusterd get nodes -w'
		suggest 'clusterd dev node start 2' 'the node returns'
	fi
	suggest "make -C ../.. demo-down${DEMO_NAME:+ DEMO_NAME=$DEMO_NAME}" 'removes the cluster'
}

down() {
	"$clusterd" dev down --purge
	cd "$here"
	rm -rf route-ca.crt .terraform .terraform.lock.hcl terraform.tfstate terraform.tfstate.backup .terraform.tfstate.lock.info
}

case ${1-} in
up)
	choose_nodes
	chosen=$obstacle
	prepare_cluster
	[ "$obstacle" = "$chosen" ] || confirm_nodes
	start
	;;
start) choose_nodes; start ;;
down) down ;;
*) echo "usage: $0 up|start|down" >&2; exit 2 ;;
esac
