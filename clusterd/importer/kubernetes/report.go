package kubernetes

import (
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
)

// A node in this file is a value in the YAML of a manifest. The conversion marks the nodes that it handles as used.
// Unused ones become findings, which tell the user what was not imported.

// skip counts a node as bookkeeping: something that has no effect on how the application runs.
func (c *converter) skip(n *node) {
	if n.IsSet() {
		c.bookkeeping = append(c.bookkeeping, n)
	}

	n.Use()
}

func (c *converter) skipKeys(n *node, keys ...string) {
	for _, key := range keys {
		c.skip(n.Get(key))
	}
}

// bookkeepingAnnotation matches the annotations that tools write for themselves.
var bookkeepingAnnotation = regexp.MustCompile(`^((meta\.)?helm\.sh|(kubectl|deployment|pv|volume(\.beta)?|batch)` +
	`\.kubernetes\.io|deprecated\.daemonset\.[a-z.]+|kompose\.[a-z.]+|reloader\.stakater\.com|rollme)(/|$)|` +
	`checksum|[-/]hash$|^kubernetes\.io/(change-cause|description)$`)

// skipMetadata skips the metadata that needs no counterpart. Labels are read where selectors need them.
func (c *converter) skipMetadata(metadata *node) {
	c.skipKeys(metadata, "labels", "uid", "resourceVersion", "generation", "creationTimestamp", "managedFields",
		"selfLink", "finalizers", "generateName")

	for _, annotation := range metadata.Get("annotations").Entries() {
		if bookkeepingAnnotation.MatchString(annotation.Name) {
			c.skip(annotation)
		}
	}

	if owners := metadata.Get("ownerReferences"); len(owners.Items()) > 0 {
		owners.Report("the owner of this object is not imported: check whether the application works without it")
	}
}

// defaults has the value of each key that needs no conversion, because clusterd behaves that way, or because it equals
// an unset key. Kubernetes adds most of them to the objects that it stores.
var defaults = map[string]string{
	"automountServiceAccountToken":  "false",
	"allocateLoadBalancerNodePorts": "true",
	"dnsPolicy":                     "ClusterFirst",
	"enableServiceLinks":            "false",
	"hostIPC":                       "false",
	"hostPID":                       "false",
	"immutable":                     "false",
	"internalTrafficPolicy":         "Cluster",
	"ipFamilyPolicy":                "SingleStack",
	"manualSelector":                "false",
	"mountPropagation":              "None",
	"partition":                     "0",
	"paused":                        "false",
	"podReplacementPolicy":          "TerminatingOrFailed",
	"preemptionPolicy":              "PreemptLowerPriority",
	"priority":                      "0",
	"procMount":                     "Default",
	"schedulerName":                 "default-scheduler",
	"shareProcessNamespace":         "false",
	"stdin":                         "false",
	"successThreshold":              "1",
	"tty":                           "false",
	"volumeMode":                    "Filesystem",
	"whenDeleted":                   "Retain",
	"whenScaled":                    "Retain",
}

// useDefaults uses the keys below n that are empty or have their default, so that they get no finding.
// It reports whether n has nothing else.
func useDefaults(n *node) (isDefault bool) {
	isDefault = n.Kind != importer.Scalar || n.Value == "" || defaults[n.Name] == n.Value

	for _, child := range n.Children {
		isDefault = useDefaults(child) && isDefault
	}

	if isDefault {
		n.Use()
	}

	return isDefault
}

// reportUnused reports all keys that no conversion has used, and counts the bookkeeping.
func (c *converter) reportUnused() {
	for _, o := range c.list(kindAccount) {
		// Kubernetes creates the account "default" itself. It matters only with annotations, which may set up a login.
		if o.name == "default" && o.root.Peek("metadata").Peek("annotations") == nil {
			c.skip(o.root)
		} else {
			o.leaveOut("left out: pods need no ServiceAccount; for logins at a cloud or Vault, set identities")
		}
	}

	for _, root := range c.documents {
		c.result.ReportUnused(root, advise)
	}

	if len(c.bookkeeping) > 0 {
		c.result.Report(importer.Position{File: c.bookkeeping[0].File},
			"left out %d entries that only Kubernetes and Helm need, such as labels, checksums and status: "+
				"nothing to do", len(c.bookkeeping))
	}
}

// noAPI is the advice for what needs the API of Kubernetes.
const noAPI = "there is no API of Kubernetes; a program that calls it cannot run here"

// kindAdvice says what to do about kinds without a counterpart.
var kindAdvice = map[string]string{
	"ResourceQuota":    "set quota of the clusterd_namespace",
	"LimitRange":       "set defaults of the clusterd_namespace",
	"PersistentVolume": "volumes are created empty; for storage elsewhere, set driver of the clusterd_volume",
	"StorageClass":     "volumes are on the disks of nodes; for other storage, run a CSI driver",
	"PriorityClass":    "set placement.priority of the apps",
	"IngressClass":     "the edge of the nodes serves all routes; there is no controller to install",
	"Gateway":          "the edge of the nodes serves all routes; there is no controller to install",
	"HTTPRoute":        "write a clusterd_route",
	"GRPCRoute":        "write a clusterd_route",
	"IngressRoute":     "write a clusterd_route",
	"VirtualService":   "write a clusterd_route",
	"Certificate":      "routes get their certificates themselves; put others into a clusterd_secret",
	"Issuer":           "set acme of the clusterd_network",
	"ClusterIssuer":    "set acme of the clusterd_network",
	"ServiceMonitor":   "name the port metrics, and let Prometheus discover the pods",
	"PodMonitor":       "name the port metrics, and let Prometheus discover the pods",
	"ExternalSecret":   "write a clusterd_secret with values from an ephemeral resource",
	"SealedSecret":     "write a clusterd_secret with values from variables",
	"ScaledObject":     "set scale of the app",
}

var (
	generatedKinds = []string{"Endpoints", "EndpointSlice", "ControllerRevision", "Event", "Lease", "PodMetrics"}
	apiGroups      = []string{
		"rbac.authorization.k8s.io", "apiextensions.k8s.io", "admissionregistration.k8s.io", "apiregistration.k8s.io",
	}

	// protectiveKind guesses from the name of a kind that it restricts access, such as AuthorizationPolicy.
	protectiveKind = regexp.MustCompile(`Policy|Auth|Middleware|Firewall`)
)

// reportKind reports an object whose kind has no counterpart.
func (c *converter) reportKind(o *object, group string) {
	switch {
	case slices.Contains(generatedKinds, o.kind):
		c.skip(o.root)
	case slices.Contains(apiGroups, group):
		o.leaveOut("left out: %s", noAPI)
	case kindAdvice[o.kind] != "":
		o.leaveOut("%s is left out: %s", o.kind, kindAdvice[o.kind])
	case protectiveKind.MatchString(o.kind):
		o.leaveOutRisk(importer.RiskSecurity,
			"%s is left out, so what it forbids is allowed: "+
				"set access of the apps, or allow and auth of the routes", o.kind)
	default:
		o.leaveOut("%s is left out: this custom or unknown kind has no counterpart; "+
			"declare what its controller would create", o.kind)
	}
}

// keyAdvice says what to do about keys without a counterpart.
var keyAdvice = map[string]string{
	"automountServiceAccountToken": noAPI,
	"downwardAPI":                  "use variables such as CLUSTERD_POD_NAME",
	"dnsConfig":                    "pods use the DNS of the cluster; set dns of the clusterd_network",
	"dnsPolicy":                    "pods use the DNS of the cluster; set dns of the clusterd_network",
	"enableServiceLinks":           "there are no variables such as DB_SERVICE_HOST; use the names of services",
	"ephemeralContainers":          "start one when you need it, with clusterd exec --image",
	"ephemeral-storage":            "mount scratch where the program writes much",
	"hostPort":                     "use a service with node_port, or host_network",
	"ipFamilyPolicy":               "the service has IPv4; for IPv6, set ipv6 = true",
	"nodeName":                     "give the node a label, and set placement.require",
	"postStart":                    "use an init container, or start it from command",
	"preStop":                      "only the main container can have a command, in stop.pre_stop",
	"priorityClassName":            "set placement.priority",
	"serviceAccountToken":          "for logins at a cloud or Vault, set identities",
	"storageClassName":             "the volume is on the disk of a node; for other storage, set driver",
	"subdomain":                    "only the members of a stateful app have DNS names; use a service",
	"subPathExpr":                  "the whole volume is mounted; set path to a fixed directory",
	"successThreshold":             "one success makes a container ready",
	"supplementalGroups":           "a container has only the groups of its user; set security.user to USER:GROUP",
	"volumeMode":                   "volumes have a file system; use files instead of a device",
	"volumeName":                   "the volume is created empty; copy the data into it",
}

func advise(n *node) string {
	isAnnotation := strings.HasSuffix(n.Key, ".annotations."+n.Name)

	switch {
	case !isAnnotation:
		return keyAdvice[n.Name]
	case strings.HasPrefix(n.Name, "prometheus.io/"):
		return "name the port metrics, and let Prometheus discover the pods"
	case strings.Contains(n.Name, "ingress"):
		return "see the guide \"Coming from ingress-nginx\" for the attribute of the route"
	}

	return "there are no annotations; check whether the application needs the tool that reads this one"
}
