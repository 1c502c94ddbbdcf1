package kubernetes

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A node here is a YAML node of the input, and nil if its key is missing. Each key that is neither read nor marked with
// Use is later reported to the user as a finding.

// convertSecurity returns the privileges of a container. Its own security context overrides that of the pod.
func (c *converter) convertSecurity(pod, own *node) *api.Security {
	get := func(key string) *node {
		pod.Get(key).Use() // a setting that the container overrides needs no finding

		if own.Get(key).IsSet() {
			return own.Get(key)
		}

		return pod.Get(key)
	}

	security := api.Security{
		User:         convertUser(get("runAsUser"), get("runAsGroup")),
		ReadOnlyRoot: omitZero(own.Get("readOnlyRootFilesystem").Bool()),
		Privileged:   omitZero(own.Get("privileged").Bool()),
		Add:          readCapabilities(own.Get("capabilities", "add")),
		Drop:         readCapabilities(own.Get("capabilities", "drop")),
		Seccomp:      convertProfile(get("seccompProfile")),
		AppArmor:     convertProfile(get("appArmorProfile")),
	}

	// A privileged container has no_new_privileges = false by default.
	if own.Get("allowPrivilegeEscalation").Bool() && security.Privileged == nil {
		security.NoNewPrivileges = new(false)
	}

	if slices.Contains(security.Add, "ALL") {
		security.Add = nil

		own.Get("capabilities", "add").Report("left out: list the capabilities in security.add instead of ALL")
	}

	// With an explicit user, the user of the image does not matter.
	if nonRoot := get("runAsNonRoot"); nonRoot.Bool() && security.User == "" {
		nonRoot.Report("left out: to refuse images that run as root, set allow = { root = false } on the namespace")
	}

	// Nothing is lost if fsGroup is the container's own group.
	if group := get("fsGroup"); group.IsSet() && !strings.HasSuffix(security.User, ":"+group.Text()) {
		group.Report("left out: mounts belong to the user of the container; for another owner, set owner of the mount")
	}

	return omitZero(security)
}

func convertUser(user, group *node) string {
	const maxMappedID = 1<<20 - 1 // in a user namespace

	if !user.IsSet() {
		if group.IsSet() {
			group.Report("left out: a group needs a user; set security.user to USER:GROUP")
		}

		return ""
	}

	if max(readCount(user, 0), readCount(group, 0)) > maxMappedID {
		user.Report("IDs above %d need host_users = true: choose lower ones, or set that", maxMappedID)
	}

	if group.IsSet() {
		return fmt.Sprintf("%d:%d", user.Int(), group.Int())
	}

	return strconv.Itoa(user.Int())
}

func readCapabilities(n *node) (names []string) {
	for _, name := range n.Texts() {
		names = append(names, strings.TrimPrefix(strings.ToUpper(name), "CAP_"))
	}

	return names
}

// convertProfile translates a profile of seccomp or AppArmor.
func convertProfile(profile *node) string {
	switch readChoice(profile.Get("type"), "RuntimeDefault", "Unconfined", "Localhost") {
	case "Unconfined":
		return api.ProfileUnconfined
	case "Localhost":
		profile.Report("left out: the container has the default profile; check that it is strict enough")
	}

	return ""
}

func (c *converter) convertPodSecurity(w *workload, spec *node) {
	c.skip(spec.Get("securityContext", "fsGroupChangePolicy"))

	w.template.HostNetwork = omitZero(spec.Get("hostNetwork").Bool())

	if hostUsers := spec.Get("hostUsers"); hostUsers.Bool() {
		hostUsers.Report("left out: the pods have a user namespace; if they cannot, set host_users = true")
	}

	for _, sysctl := range spec.Get("securityContext", "sysctls").Items() {
		name := require(sysctl, "name").Text()

		// Kubernetes also accepts the path below /proc/sys.
		if !strings.Contains(name, ".") {
			name = strings.ReplaceAll(name, "/", ".")
		}

		importer.Put(&w.template.Sysctls, name, require(sysctl, "value").Text())
	}

	// Pods with host_network get the same resolv.conf as all others, so this policy needs no counterpart.
	if policy := spec.Get("dnsPolicy"); policy != nil && policy.Value == "ClusterFirstWithHostNet" {
		policy.Use()
	}
}
