# Prints the facts of a machine for parseFacts, one on each line. It changes nothing.
export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"

# inspect_machine SOURCE_LIST LOCAL_URI LOCAL_REPOSITORY
inspect_machine() {
	echo # the login shell may have printed half a line
	echo "time $(date +%s)"
	echo "hostname $(uname -n)"
	echo "boot $(cat /proc/sys/kernel/random/boot_id)"
	echo "system $(. /etc/os-release && echo "$ID ${VERSION_ID-}")"
	echo "arch $(dpkg --print-architecture)"
	echo "libc $(getconf GNU_LIBC_VERSION)"

	for program in apt-get dpkg flock ip perl ss; do
		command -v $program >/dev/null || echo "missing $program"
	done
	[ -d /run/systemd/system ] || echo "missing systemd"
	[ ! -e /sys/fs/cgroup/cgroup.controllers ] || echo cgroup2

	ip -4 -oneline address show scope global | sed 's/^/address /'
	ip -4 route | sed 's/^/route /'
	ss --no-header --listening --numeric --tcp --udp --processes | sed 's/^/listener /'

	if grep -qx "URIs: $2" "$1"; then
		echo "source local"
	elif [ -e "$1" ]; then
		echo "source signed"
	fi
	awk '$1 == "Filename:" { name = substr($2, 3) } $1 == "SHA256:" { print "package", name, $2 }' "$3/Packages"
}

# inspect_firewall prints each rule as: allow DIRECTION PROTOCOL PORTS TO FROM [link]
inspect_firewall() {
	if ufw status | grep -qx 'Status: active'; then
		echo firewall ufw
		awk -F _ '/^DEFAULT_.*_POLICY=.*ACCEPT/ { print "allow", tolower($2), "any any any any" }' /etc/default/ufw

		awk '$2 == "tuple" && $4 ~ /allow|limit/ && !/ out/ {
			print "allow", ($4 ~ /^route/ ? "forward" : "input"), $5, $6, $7, $9, (/ in_/ ? "link" : "")
		}' /etc/ufw/user.rules
	elif firewall-cmd --quiet --state && [ "$(firewall-cmd --get-default-zone)" != trusted ]; then
		echo firewall firewalld
		for source in $(firewall-cmd --get-active-zones | sed -n 's/^ *sources://p'); do
			printf 'allow %s any any %s %s\n' input any "$source" forward any "$source" forward "$source" any
		done
	fi
}

# inspect_cluster_id FILE
inspect_cluster_id() {
	[ ! -e "$1" ] || echo "clusterd recorded"
}

# inspect_daemon DAEMON SETTINGS HEADER CA ADMIN_TOKEN STATE_FILE...
inspect_daemon() {
	daemon=$1 settings=$2 header=$3 ca=$4 token=$5
	shift 5

	dpkg-query --show --showformat="$daemon"' ${db:Status-Status} ${Version}\n' "$daemon"
	echo "$daemon unit $(systemctl is-active "$daemon")"
	! grep -qxF "$header" "$settings" || echo "$daemon header"
	sed -n "s/^[[:space:]]*\([a-z_]*\)[[:space:]]*=/$daemon setting \1 /p" "$settings"
	[ ! -e "$ca" ] || echo "$daemon ca $(base64 -w0 "$ca")"

	# A server marks the token as due before it writes it.
	[ -z "$token" ] || ! ls "$token"* >/dev/null || echo "$daemon token"

	for file; do
		[ ! -e "$file" ] || echo "$daemon data"
	done
}
