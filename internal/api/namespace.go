package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/lazyregexp"
)

// Namespaces separate the objects of teams.
var Namespaces = &Kind[*Namespace]{
	Name:    "Namespace",
	Plural:  "namespaces",
	Aliases: []string{"namespace", "ns"},
	Scope:   Cluster,
	TwoStep: true,
	Parts:   []string{"intent"},
	Doc: "A space for the objects of one team, with a quota, defaults and permissions for its pods. Every cluster " +
		"already has a namespace named default. You can declare that namespace to manage its settings. Destroying " +
		"that resource only resets the settings, and keeps the objects.",
	Columns: []Column[*Namespace]{
		{Name: "PHASE", Of: namespacePhaseColumn},
		{Name: "EXPIRES", Of: namespaceExpiryColumn},
		{
			Name: "USED/QUOTA",
			Wide: true,
			Of:   func(n *Namespace) string { return Deref(n.Effective.Quota).column(n.Status.Used) },
		},
		{Name: "AGE", Of: func(n *Namespace) string { return Age(n.Meta.CreatedAt) }},
		{
			Name: "MESSAGE",
			Wide: true,
			Of:   func(n *Namespace) string { return cmp.Or(n.Status.Message, n.Status.Pause.Message) },
		},
	},
}

func namespacePhaseColumn(n *Namespace) string {
	phase := cmp.Or(string(n.Status.Pause.Phase), "active")

	switch {
	case n.Meta.IsDeleting():
		return "deleting"
	case n.Status.HasExpiryWarning():
		return phase + " (" + string(n.Status.Reason) + ")"
	}

	return phase
}

func namespaceExpiryColumn(n *Namespace) string {
	if n.Status.ExpiresAt.IsZero() {
		return "never"
	}

	return n.Status.ExpiresAt.UTC().Format(time.RFC3339)
}

// DefaultNamespace is the namespace that every cluster has.
const DefaultNamespace = "default"

// Namespace separates the objects of a team from those of other teams.
type Namespace Declared[NamespaceSpec, NamespaceStatus]

// NamespaceSpec declares a namespace.
type NamespaceSpec struct {
	Description string    `json:"description,omitempty" doc:"Purpose and owner of the namespace, at most 1000 bytes."`
	Quota       *Quota    `json:"quota,omitempty" doc:"Limits the total resources that the namespace can request. Without a quota, nothing is limited. Any quota, even an empty one, turns on the default limits of its attributes. It also limits each new container without a memory limit to the memory that it reserves."`
	Defaults    *Defaults `json:"defaults,omitempty" doc:"Values for apps and jobs that do not declare them."`
	Allow       *Allow    `json:"allow,omitempty" doc:"Privileges that the pods, services and routes of the namespace may use. By default, pods have no privileges over their node or over other teams. If you remove a privilege, running pods keep it, but new pods that need it are refused."`
	Access      *Access   `json:"access,omitempty" doc:"Default firewall rules of the namespace. Each list applies to the apps and jobs that do not set that list, including their running pods. By default, from is [\"<name>/*\", \"@published\"], which allows the namespace's own pods and the clients of published ports. Without to, pods may connect anywhere."`
	Backup      *Backup   `json:"backup,omitempty" doc:"Default backup settings for volumes without their own backup. They also apply to existing volumes, and to the volumes that stateful apps create. Previews do not inherit them."`

	Previews     *Previews `json:"previews,omitempty" doc:"Makes this namespace a template for preview environments, such as one for each pull request. A preview is a namespace named <name>-*. Tokens with the role <name>-*/deployer can create and delete previews. The template needs a quota. A preview can connect only to itself, the internet and the entries of access.to, unless you set allow.access.to."`
	PreviewOf    string    `json:"preview_of,omitempty" doc:"Makes this namespace a preview of the named template namespace. The preview inherits quota, defaults, allow and access from the template, and follows their changes. For each wildcard in allow.hosts, the preview gets its own subdomain, such as pr-7.example.com and *.pr-7.example.com. You cannot change this attribute later."`
	ExpiresAfter Duration  `json:"expires_after,omitempty" doc:"Deletes the namespace and all its objects this long after the namespace was last changed, such as 72h. To extend the time, change any attribute of the namespace itself, such as description. Nothing is deleted while the namespace has a protected object. In a preview, copies of another namespace's volumes and the apps that mount them do not count. You cannot add this attribute to an existing namespace, except to a preview."`

	ForceDestroy *bool `json:"force_destroy,omitempty" doc:"Deletes all objects in the namespace when you delete the namespace, even objects of other Terraform configurations. Apply this setting before you destroy the namespace. Without it, the deletion fails while objects are left. The exception is the unprotected volumes that stateful apps have created, which are deleted either way. Objects with deletion_protection stay protected. Default: false."`
}

// QuotaPath is the path of the field error for a pod that exceeds its namespace's quota.
const QuotaPath = "quota"

// DefaultPullSecretPath is the path of the field error for a pod whose namespace has a default
// pull_secret without its secret.
const DefaultPullSecretPath = "pull_secret"

// Defaults are the values for apps and jobs that do not declare them.
type Defaults struct {
	CPU        CPU    `json:"cpu,omitempty" doc:"CPU reserved for containers that do not set cpu, such as 100m. A change restarts nothing. An app gets the new default with the next change to its pods, and a job with its next update."`
	Memory     Memory `json:"memory,omitempty" doc:"Memory reserved for containers that do not set memory, such as 128Mi. It is also their limit, unless they set limits.memory. A change restarts nothing. An app gets the new default with the next change to its pods, and a job with its next update."`
	PullSecret string `json:"pull_secret,omitempty" doc:"Name of the secret with registry credentials, for pods that do not set pull_secret. The secret needs the keys registry, username and password. The credentials are used only for images of that registry. A change applies to new pods, and restarts nothing."`
}

// Allow lists the privileges that pods of a namespace may use.
type Allow struct {
	Privileged   *bool    `json:"privileged,omitempty" doc:"Containers may set security.privileged, and disable seccomp and AppArmor with unconfined. Default: false."`
	HostNetwork  *bool    `json:"host_network,omitempty" doc:"Pods may set host_network. Default: false."`
	Hosts        []string `json:"hosts,omitempty" doc:"Host names that routes may use, such as shop.example.com or *.shop.example.com. If several namespaces match a host, the most specific entry wins. The entry * allows every host that no other namespace has, which on_demand needs for the domains of customers. If you remove a host, its route keeps serving but cannot be changed, and its on_demand domains are removed. By default, the namespace named default has *, and other namespaces have no hosts."`
	URLs         []string `json:"urls,omitempty" doc:"Servers outside the cluster that routing rules may name in url. Give hosts, such as old.example.com or *.corp.example.com, IP addresses or networks. The requests to these servers come from the nodes. If you remove an entry, a route that uses it keeps serving, but cannot be changed."`
	External     *bool    `json:"external,omitempty" doc:"Services may take external addresses from the pool of the network. Default: false."`
	HostPaths    []string `json:"host_paths,omitempty" doc:"Directories of nodes that containers may mount, including everything below them."`
	Devices      []string `json:"devices,omitempty" doc:"Devices of nodes that containers may use, such as /dev/fuse."`
	Capabilities []string `json:"capabilities,omitempty" doc:"Capabilities that containers may add with security.add, such as NET_ADMIN."`
	Sysctls      []string `json:"sysctls,omitempty" doc:"Kernel parameters that pods may set in sysctls, such as net.core.somaxconn or net.ipv4.*. Parameters that Kubernetes considers safe are always allowed."`
	NodePorts    *bool    `json:"node_ports,omitempty" doc:"Services may have node ports. Default: true, and false in previews."`

	Drivers        []string `json:"drivers,omitempty" doc:"Names of the CSI drivers that apps in this namespace may provide. Allow only drivers that you trust: a driver gets the data and credentials of all volumes that use it, in every namespace."`
	DriverSettings []string `json:"driver_settings,omitempty" doc:"Names of the CSI drivers for which volumes may set parameters, mount_flags and handle. With these attributes, a volume can reach all data that the driver can reach."`

	Root                       *bool `json:"root,omitempty" doc:"Containers may run as root. With false, the image or security.user must name another user, and programs cannot gain privileges. Containers then have only the capabilities in security.add. Each of these capabilities, except NET_BIND_SERVICE, must be in allow.capabilities. Default: true."`
	HostUsers                  *bool `json:"host_users,omitempty" doc:"Pods may set host_users. Default: false."`
	NodesWithoutUserNamespaces *bool `json:"nodes_without_user_namespaces,omitempty" doc:"Pods may run on nodes that do not support user namespaces. On such nodes, root in a pod is root on the node. Default: true."`

	Registries []string `json:"registries,omitzero" doc:"Where images may come from: a registry, such as registry.example.com, or a path in it, such as docker.io/library. By default, all registries are allowed."`
	Metadata   *bool    `json:"metadata,omitempty" doc:"Pods may connect to the cloud's metadata service, such as 169.254.169.254. That service hands out the cloud credentials of the node. A change applies to new pods. Default: false."`
	Access     *Access  `json:"access,omitempty" doc:"The most that the access rules of apps and jobs can allow. Each list is also the default if neither the app or job nor the namespace's access sets that list."`

	MaxPriority *int     `json:"max_priority,omitempty" doc:"Highest placement.priority that pods may have. Pods can displace pods with a lower priority, even in other namespaces. A value below 50 also becomes the default priority of new pods. Default: 50."`
	Tolerate    []string `json:"tolerate,omitempty" doc:"Node taints that pods may name in placement.tolerate. Write key=value, or only the key to allow all values."`
	MaxPIDs     *int     `json:"max_pids,omitempty" doc:"Highest limits.pids that containers may have. A value below 4096 also becomes the default limit of new pods. Default: 16384."`
}

// ForPods returns the policy that a new pod of the namespace carries to the scheduler and its node.
func (a Allow) ForPods() PodPolicy {
	return PodPolicy{
		ForbidsRoot:           !*or(a.Root, true),
		RequiresUserNamespace: !*or(a.NodesWithoutUserNamespaces, true),
		Metadata:              Deref(a.Metadata),
	}
}

// HighestPriority returns MaxPriority, or its default.
func (a Allow) HighestPriority() int { return *or(a.MaxPriority, DefaultMaxPriority) }

// HighestPIDs returns MaxPIDs, or its default.
func (a Allow) HighestPIDs() int { return *or(a.MaxPIDs, DefaultMaxPIDs) }

// AllowsToleration reports whether pods may have an entry of placement.tolerate.
func (a Allow) AllowsToleration(toleration string) bool {
	key, _, _ := strings.Cut(toleration, "=")
	return slices.Contains(a.Tolerate, toleration) || slices.Contains(a.Tolerate, key)
}

// Defaults of the upper bounds in Allow.
const (
	DefaultMaxPriority = 50
	DefaultMaxPIDs     = 4 * DefaultPIDs
)

const maxDescription = 1000 // bytes

// Validate returns all violations.
func (s NamespaceSpec) Validate() error {
	var errs Errors
	if len(s.Description) > maxDescription {
		errs.Addf("description", "must be at most %d bytes, got %d", maxDescription, len(s.Description))
	}

	errs.Add("access", s.Access.validate(false)) // false: the restriction for host_network does not apply
	errs.Add("backup", s.Backup.validate())
	errs.Add("expires_after", s.ExpiresAfter.Check(minExpiry, maxExpiry))
	errs.Add("previews", Deref(s.Previews).validate())

	if s.PreviewOf != "" {
		errs.Add("", s.validatePreview())
	}

	if s.Quota != nil {
		errs.Add("quota", s.Quota.validate())
	}

	if d := s.Defaults; d != nil {
		errs.Add("defaults.cpu", checkReservedCPU(d.CPU))
		errs.Add("defaults.memory", checkReservedMemory(d.Memory))

		errs.Add("defaults.pull_secret", checkSecretName(d.PullSecret))
	}

	if p := s.Allow; p != nil {
		errs.Add("allow.host_paths", checkEach(p.HostPaths, checkHostPath))
		errs.Add("allow.hosts", checkEach(p.Hosts, checkAllowedHost))
		errs.Add("allow.urls", checkEach(p.URLs, checkURLHostPattern))
		errs.Add("allow.sysctls", checkEach(p.Sysctls, checkSysctlPattern))

		// Capabilities and devices have the same syntax as in a container's security, so its check is reused.
		errs.Add("allow", Security{Add: p.Capabilities, Devices: p.Devices}.validate())
		errs.Add("allow.registries", checkEach(p.Registries, checkRegistryPath))
		errs.Add("allow.access", p.Access.validate(false))
		errs.Add("allow.access.from", checkEach(Deref(p.Access).From, refusePublished))
		errs.Add("allow.max_priority", checkRange(p.MaxPriority, 0, 100))
		errs.Add("allow.tolerate", checkEach(p.Tolerate, checkToleration))
		errs.Add("allow.drivers", checkEach(p.Drivers, CheckName))
		errs.Add("allow.driver_settings", checkEach(p.DriverSettings, CheckName))
		errs.Add("allow.max_pids", checkRange(p.MaxPIDs, 1, maxPIDs))
	}

	return errs.Err()
}

var registryPathRE = lazyregexp.New(`^[a-z0-9.-]+(:\d+)?(/[a-z0-9]+([._-]+[a-z0-9]+)*)*$`)

// checkRegistryPath checks an entry of Allow.Registries.
func checkRegistryPath(entry string) error {
	host, _, _ := strings.Cut(entry, "/")
	if !registryPathRE.MatchString(entry) || !isRegistryHost(host) {
		return fmt.Errorf("%q is not a registry: use a host and an optional path, such as docker.io/library", entry)
	}

	return nil
}

// WithDefaults returns the spec with its defaults.
func (s NamespaceSpec) WithDefaults() NamespaceSpec {
	p := Deref(s.Allow)
	p.NodePorts = or(p.NodePorts, true)
	p.Root = or(p.Root, true)
	p.NodesWithoutUserNamespaces = or(p.NodesWithoutUserNamespaces, true)
	p.MaxPriority = or(p.MaxPriority, DefaultMaxPriority)
	p.MaxPIDs = or(p.MaxPIDs, DefaultMaxPIDs)
	s.Allow = &p

	if s.Previews != nil {
		s.Previews.Max = or(s.Previews.Max, defaultPreviews)
	}

	return s
}

// DefaultSources returns the default of access.from of a namespace.
func DefaultSources(namespace string) []string { return []string{namespace + "/*", Published} }

// EnforcedSpec returns the effective spec with the access rules that nodes enforce. isOnly says that the cluster has no
// other namespace. The default of access.from then has no pod to refuse, and is left out: with a rule, every pod starts
// later, and its start is a message to all nodes.
func (n *Namespace) EnforcedSpec(isOnly bool) NamespaceSpec {
	spec := n.Effective
	if isOnly && Deref(n.Spec.Access).From == nil {
		spec.Access = n.Spec.Access
	}

	return spec
}

// NamespaceStatus is written by the namespace controller, except Intent.
type NamespaceStatus struct {
	Reason   Reason   `json:"reason,omitempty" doc:"Why the deletion of the namespace has not finished: deleting, deletion_protection or volume_lost. Before the deletion: expiring or expiry_blocked."`
	Message  string   `json:"message,omitempty" doc:"The reason for people."`
	Blockers []string `json:"blockers,omitempty" doc:"Objects that must be deleted before the namespace, at most 10."`
	Used     Used     `json:"used,omitzero" doc:"Resources that count towards the quota."`

	ExpiresAt time.Time `json:"expires_at,omitzero" doc:"When the namespace is deleted, unless it is changed before."`

	Pause  NamespacePause  `json:"pause,omitzero" doc:"How far the namespace is paused or resumed."`
	Intent NamespaceIntent `json:"intent,omitzero" doc:"Requests of users."`

	PassiveSince time.Time `json:"passive_since,omitzero" doc:"Only in the namespace default: when the cluster was restored, until it is activated."`
}

// HasExpiryWarning reports whether the namespace expires soon, or has expired and cannot be deleted.
func (s NamespaceStatus) HasExpiryWarning() bool {
	return s.Reason == ReasonExpiring || s.Reason == ReasonExpiryBlocked
}
