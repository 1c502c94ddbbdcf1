#!/bin/bash
# Runs nginx with Terraform on a local cluster with three nodes.
#   demo.sh up      start the cluster, or any missing parts of it
#   demo.sh down    remove the cluster and the Terraform state
# TERRAFORM=tofu selects OpenTofu.
# It needs the files that `make build images` creates. `make demo` does everything.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
clusterd=$root/bin/clusterd
terraform=${TERRAFORM:-terraform}
export CLUSTERD_DEV=demo # whichever cluster the calling shell uses

if [[ -t 1 ]]; then
	color=() bold=$'\033[1m' plain=$'\033[0m'
else
	color=(-no-color) bold='' plain=''
fi

say() { printf '\n%s== %s%s\n' "$bold" "$*" "$plain"; }

down() {
	"$clusterd" dev down --purge
	cd "$here"
	rm -rf route-ca.crt .terraform .terraform.lock.hcl terraform.tfstate terraform.tfstate.backup .terraform.tfstate.lock.info
}

up() {
	say "Starting a cluster with one server and three nodes, each in its own network namespace"
	"$clusterd" dev up --nodes 3
	env=$("$clusterd" dev env)
	eval "$env"

	say "Loading the images onto every node"
	"$clusterd" image load "$root"/.cache/images/nginx-{1.0,2.0}.tar

	say "Running ${terraform##*/} apply in examples/nginx"
	cd "$here"
	export TF_IN_AUTOMATION=1
	init=$("$terraform" init -input=false -no-color 2>&1) || { echo "$init"; exit 1; }
	"$terraform" apply -input=false -auto-approve "${color[@]}"

	say "The cluster"
	"$clusterd" get nodes
	echo
	"$clusterd" get pods -o wide
	echo
	"$clusterd" get services
	echo
	"$clusterd" get routes

	say "Sending requests to the service until every replica has answered"
	answers
	say "What to try next"
	next
	say "The app answers at $("$terraform" output -raw url)"
	request_route
}

# request_route prints and sends an HTTPS request. The host has no DNS record, so curl gets
# the address of a node.
request_route() {
	local url address
	url=$("$terraform" output -raw url) address=$("$terraform" output -raw address)
	"$clusterd" route ca >route-ca.crt
	set -- curl --cacert "$here/route-ca.crt" --connect-to "::$address:" "$url"
	echo "  $*"
	"$@" -fsS --noproxy '*' --max-time 5 -o /dev/null -w '  HTTP/%{http_version} %{http_code}\n'
	echo "  For a browser, add \"$address ${url#https://}\" to /etc/hosts. It warns, because the cluster's own authority signed the certificate."
}

# answers sends requests to the service until every pod of the app has answered.
answers() {
	local want url page pod
	local -A seen=()
	want=$("$clusterd" get pods | awk '$2 == "1/1" && /^web-/ { n++ } END { print n + 0 }')
	mapfile -t urls < <("$terraform" output -json urls | tr -d '[]"' | tr ',' '\n')
	for try in $(seq 200); do
		url=${urls[$((try % ${#urls[@]}))]}
		page=$(curl -sS --max-time 5 "$url")
		pod=$(sed -n 's/.*answered by <b>\(.*\)<\/b>.*/\1/p' <<<"$page")
		if [[ -n $pod && -z ${seen[$pod]-} ]]; then
			seen[$pod]=1
			echo "$url  $(sed -n 's/.*<h1>\(.*\)<\/h1>.*/\1/p' <<<"$page"), answered by $pod"
		fi
		[[ ${#seen[@]} -lt $want ]] || return 0
	done
	echo "only ${#seen[@]} of $want replicas answered" >&2
	return 1
}

next() {
	sed "s|^  terraform |  $terraform |" <<'TRY'
  eval "$(bin/clusterd dev env)"; export PATH=$PWD/bin:$PATH
  cd examples/nginx
  terraform plan                               # no changes
  terraform apply -var image=nginx:2.0         # a rolling update; watch it with: clusterd get pods -w
  terraform apply -var image=nginx:nope        # fails with the cause; the previous version keeps serving
  terraform apply -var image=nginx:2.0 -var replicas=5
  clusterd describe app web
  clusterd logs -f app/web
  clusterd dev node stop 2                     # like a power failure; then: clusterd get nodes -w
  clusterd dev node start 2
  make demo-down                               # in the root of the repository: removes everything
TRY
}

case ${1-} in
up | down) "$1" ;;
*) echo "usage: $0 up|down" >&2; exit 2 ;;
esac
