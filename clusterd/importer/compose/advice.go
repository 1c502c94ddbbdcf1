package compose

import (
	"regexp"
	"strings"
)

// advice has what to do about keys without a counterpart. The first pattern that matches the end of a key applies.
var advice = []struct {
	key  *regexp.Regexp
	text string
}{
	{matchEnd(`^name`), "a project is a namespace here; to name one, add --namespace"},
	{matchEnd(`^networks`), "all apps of a namespace reach each other; to separate them, set access"},
	{matchEnd(`^(volumes|configs|secrets)\.[^.]+`), "no imported service uses it"},
	{matchEnd(`x-[^.]*`), "extensions are for other tools"},
	{matchEnd(`labels|label_file|annotations`),
		"no program reads them here; for those of a proxy such as Traefik, add --route or a clusterd_route"},
	{matchEnd(`logging`), "nodes keep and rotate the logs; read them with clusterd logs"},
	{matchEnd(`tty|stdin_open`), "containers have no terminal; get one with clusterd exec"},
	{matchEnd(`dns|dns_search|dns_opt|domainname`), "pods use the DNS of the cluster, which forwards other names"},
	{matchEnd(`ipv[46]_address|link_local_ips|mac_address`), "pods have no fixed address; use the name of the service"},
	{matchEnd(`network_mode|pid|ipc|uts|cgroup`), "to share a network with another container, move it to sidecars"},
	{matchEnd(`platform`), "each node pulls the image for its own platform; to choose, set placement.require.arch"},
	{matchEnd(`placement`), "choose nodes by their labels with placement"},
	{
		matchEnd(`update_config|rollback_config`),
		"tune rollouts and rollbacks with update",
	},
	{matchEnd(`restart_policy\.\w+`), "containers restart with a backoff; tune that with restart"},
	{matchEnd(`develop`), "a change of the code is a new image"},
	{matchEnd(`runtime`), "containers run with the runtime of their node; check whether the image needs another one"},
	{matchEnd(`gpus|reservations\.devices`), "request GPUs and other CDI devices in devices"},
	{matchEnd(`group_add`), "a container has one group; set it in security.user"},
	{matchEnd(`post_start|pre_start`), "run it in the command, in init, or as a clusterd_job"},
	{matchEnd(`pre_stop`), "set stop.pre_stop"},
	{matchEnd(`external_links`), "reach other apps by the names of their services, such as db.shop"},
	{matchEnd(`cpu_\w+|cpuset`), "set cpu and limits.cpu"},
	{matchEnd(`memswap_limit|mem_swappiness|oom_\w+`), "set memory and limits.memory"},
	{matchEnd(`start_interval`), "a starting container is checked often anyway"},
	{matchEnd(`uid|gid`), "files belong to the user of the container"},
	{matchEnd(`deploy\.(mode|replicas)|scale`), "a job runs one pod; for more, set completions and parallelism"},
	{matchEnd(`healthcheck|ports|expose`), "jobs have no service and no health check"},
}

func matchEnd(pattern string) *regexp.Regexp {
	if strings.HasPrefix(pattern, "^") {
		return regexp.MustCompile(pattern + `$`)
	}

	return regexp.MustCompile(`(^|\.)(` + pattern + `)$`)
}

// advise returns what to do about a key that was not used, or "".
func advise(n *node) string {
	for _, a := range advice {
		if a.key.MatchString(n.Key) {
			return a.text
		}
	}

	return ""
}
