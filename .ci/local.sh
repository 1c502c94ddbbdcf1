# Functions that choose and prepare a local cluster, for `make demo` and `make test`. They run in the root of the
# repository, and need only a POSIX shell.

# find_obstacle SUDO prints why this machine cannot run containers and the way out, or nothing if it can.
# SUDO is the command with which a user gets root. It must not ask for a password.
#
# It tries the same operations as internal/linux/privileges, which is not compiled yet.
find_obstacle() (
	elsewhere='use a Linux machine, or a container with --privileged --cgroupns host'
	sudo=$1
	[ "$(id -u)" != 0 ] || sudo=

	refuse() {
		echo "$1. For real containers, $2."
		exit 0
	}
	as_root() { $sudo "$@" >/dev/null 2>&1; }

	[ "${SIMULATED:-no}" = no ] || refuse "SIMULATED=$SIMULATED is set" 'leave it out'
	[ "$(uname -s)" = Linux ] || refuse "this system is $(uname -s)" 'use a Linux machine or VM'
	as_root true || refuse 'this user has no root privileges' 'run this as root, or allow sudo without a password'

	command -v unshare >/dev/null || refuse 'the program unshare is missing' 'install util-linux'
	as_root unshare -n true || refuse 'root lacks the capability CAP_SYS_ADMIN here' "$elsewhere"
	as_root unshare -m true || refuse 'mounts are not allowed here' "$elsewhere"

	capabilities=$($sudo sed -n 's/^CapEff:[[:space:]]*/0x/p' /proc/self/status)
	[ $((capabilities >> 12 & 1)) = 1 ] || refuse 'root lacks the capability CAP_NET_ADMIN here' "$elsewhere"

	cgroups=/sys/fs/cgroup
	[ ! -d $cgroups/memory ] || cgroups=$cgroups/memory # version 1
	as_root test -w $cgroups/cgroup.procs || refuse 'the cgroups are not writable' "$elsewhere"
	if [ -e $cgroups/cgroup.type ] && grep -q . $cgroups/cgroup.procs; then
		refuse 'this container has a private cgroup namespace' "$elsewhere"
	fi

	as_root sh -c ': </dev/loop-control' || refuse 'loop devices are not available' "$elsewhere"

	# Nodes leave a twentieth of the disk free, up to 4 GiB.
	disk=/var/lib/clusterd
	[ -d $disk ] || disk=/var/lib
	lacking=$(df -Pm $disk | awk 'NR == 2 { print int(1024 + ($2 / 20 < 4096 ? $2 / 20 : 4096) - $4) }')
	[ "$lacking" -le 0 ] || refuse "the disk of $disk is nearly full" "free $lacking MiB"

	missing=$(.ci/deps --missing containers)
	if [ -n "$missing" ] && ! command -v apt-get >/dev/null; then
		refuse 'programs are missing' "install what Debian calls $missing"
	fi
)

# find_terraform prints TERRAFORM, or else the name of a Terraform or OpenTofu 1.11 or later in PATH, or nothing.
find_terraform() {
	if [ -n "${TERRAFORM-}" ]; then
		command -v "$TERRAFORM" >/dev/null || { echo "TERRAFORM=$TERRAFORM: no such program" >&2; return 1; }
		case $TERRAFORM in
		[!/]*/*) echo "$PWD/$TERRAFORM" ;;
		*) echo "$TERRAFORM" ;;
		esac
		return
	fi

	for program in terraform tofu; do
		if CHECKPOINT_DISABLE=1 $program version 2>/dev/null | grep -Eq '^[A-Za-z]+ v(1\.(1[1-9]|[2-9][0-9])|[2-9])\.'; then
			echo $program
			return
		fi
	done
}

# run_step TITLE COMMAND... prints the title, and a dot every five seconds. It shows the output only after a failure.
run_step() (
	printf '%s ' "$1"
	shift

	# The compiler writes more than a gigabyte, and /tmp is often small.
	mkdir -p .cache/tmp
	GOTMPDIR=$(mktemp -d "$PWD/.cache/tmp/XXXXXX") || exit
	export GOTMPDIR

	while sleep 5 >/dev/null 2>&1 && kill -0 $$ 2>/dev/null; do printf .; done &
	trap "kill $! 2>/dev/null; rm -rf \"\$GOTMPDIR\"" EXIT
	trap 'exit 130' INT TERM

	start=$(date +%s)
	if output=$("$@" 2>&1); then
		echo "($(($(date +%s) - start)) s)"
	else
		printf 'failed:\n%s\n' "$output" | grep -v '^go: downloading '
		exit 1
	fi
)

# prepare_cluster installs and builds what a cluster needs: a simulated one if the variable obstacle is set.
# It sets TERRAFORM, and also obstacle if packages or images are not available.
prepare_cluster() {
	TERRAFORM=$(find_terraform)
	export TERRAFORM

	# With the version from git, each commit would link all programs again.
	export VERSION="${VERSION:-dev}"

	if [ -z "$obstacle" ]; then
		.ci/deps containers && run_step 'Building the example images' make -s images ||
			obstacle='packages or images are not available. For real containers, fix the error above.'
	fi

	if [ -z "$obstacle" ]; then
		run_step 'Building clusterd, the provider and nodeagent; the first build takes minutes' make -s build
	else
		run_step 'Building clusterd and the provider; the first build takes minutes' make -s build WITH_NODE=
	fi

	if [ -z "$TERRAFORM" ]; then
		run_step 'Building OpenTofu, because PATH has no terraform or tofu 1.11 or later' make -s bin/tofu
		TERRAFORM=$PWD/bin/tofu
	fi
}
