package apiserver

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// fieldClass says why a team cannot use a field to harm a node or another team.
type fieldClass struct {
	reason  string // for a field that is harmless or bounded
	in      string // where the attributes belong: a key of probeTargets
	attrs   string // attributes with a value that probeNamespace must refuse, as JSON
	refusal string // part of the refusal
}

// charged is a field that counts towards a resource of the quota.
func charged(r api.Resource, in, attrs string) fieldClass {
	return fieldClass{in: in, attrs: attrs, refusal: "raise quota." + r.String() + " "}
}

// needsAllow is a field that the namespace must allow with a setting of allow.
func needsAllow(setting, in, attrs string) fieldClass {
	return fieldClass{in: in, attrs: attrs, refusal: "allow = { " + setting + " ="}
}

// bounded is a field whose use of something shared has a fixed limit, or one that a charged field sets.
func bounded(limit string) fieldClass { return fieldClass{reason: limit} }

// harmless is a field that takes nothing shared, except its bytes in the store, which are always charged.
func harmless(reason string) fieldClass { return fieldClass{reason: reason} }

// fieldClasses has all fields of the specs that teams write, as Type.field. An entry can have several fields of a
// type. Those of Init and of its embedded structs count as fields of Container.
var fieldClasses = map[string]fieldClass{
	"Container.image": {in: "container", attrs: `"image": "example.org/web:1"`, refusal: "allow.registries"},

	"Container.command args working_dir init_process": harmless("it runs within the container's limits"),
	"Container.env":             charged(api.QuotaObjectBytes, "container", `"env": {"A": "`+bulk+`"}`),
	"Container.secrets configs": harmless("it names objects of the same namespace"),
	"Container.cpu":             charged(api.QuotaCPU, "container", `"cpu": "3"`),
	"Container.memory":          charged(api.QuotaMemory, "container", `"memory": "3Gi"`),
	"Container.ports":           harmless("they are the pod's own, except with host_network"),
	// The other ulimits are bounded by the container's memory and processes.
	"Container.ulimits": needsAllow("capabilities", "container", `"ulimits": {"rtprio": "9"}`),

	"Limits.cpu":    harmless("it only lowers the use of idle CPU; busy CPU is shared in proportion to cpu"),
	"Limits.memory": charged(api.QuotaMemory, "container", `"limits": {"memory": "3Gi"}`),
	"Limits.pids":   needsAllow("max_pids", "container", `"limits": {"pids": 16385}`),

	"Health.http tcp exec grpc grpc_service port": harmless("checks reach only the pod itself"),
	"Check.http tcp exec grpc grpc_service port":  harmless("checks reach only the pod itself"),
	"Health.https headers":                        bounded("at most 16 headers, to the pod itself"),
	"Check.https headers":                         bounded("at most 16 headers, to the pod itself"),
	"Health.from_image": bounded(
		"the node limits the size and the interval of the image's check",
	),
	"Health.interval":                       bounded("at least 100ms"),
	"Check.interval":                        bounded("at least 100ms"),
	"Health.timeout grace_period threshold": harmless("it decides only about the pod's own health"),
	"Check.delay timeout threshold":         harmless("it decides only about the pod's own health"),

	"Container.name": harmless("it names an init container within its pod"),

	"File.content":       charged(api.QuotaObjectBytes, "container", `"files": {"/a": {"content": "`+bulk+`"}}`),
	"File.config secret": bounded("a config or secret of the same namespace has at most 1Mi"),
	"File.mode":          harmless("it has no setuid bit"),

	"Mount.volume":               harmless("it names a volume of the same namespace, which is charged"),
	"Mount.size":                 charged(api.QuotaStorage, "app", `"stateful": {}, "replicas": 2, `+ordinalVolume),
	"Mount.scratch":              charged(api.QuotaStorage, "container", `"mounts": {"/s": {"scratch": "2Gi"}}`),
	"Mount.host":                 needsAllow("host_paths", "container", `"mounts": {"/h": {"host": "/srv"}}`),
	"Mount.config secret":        bounded("a config or secret of the same namespace has at most 1Mi and 1000 keys"),
	"Mount.writers":              harmless("it applies only to a host directory that the namespace allows"),
	"Mount.name":                 harmless("it shares scratch space only within the pod"),
	"Mount.in_memory":            bounded("its files count towards the pod's memory limit"),
	"Mount.path":                 harmless("it follows no link, so it stays inside the volume"),
	"Mount.from_image":           bounded("the size of the volume"),
	"Mount.read_only owner mode": harmless("it changes only the team's own storage"),

	"Security.user":                needsAllow("root", "container", `"security": {"user": "00:7"}`),
	"Security.no_new_privileges":   needsAllow("root", "container", `"security": {"no_new_privileges": false}`),
	"Security.add":                 needsAllow("capabilities", "container", `"security": {"add": ["NET_RAW"]}`),
	"Security.seccomp":             needsAllow("privileged", "container", `"security": {"seccomp": "unconfined"}`),
	"Security.apparmor":            needsAllow("privileged", "container", `"security": {"apparmor": "unconfined"}`),
	"Security.devices":             needsAllow("devices", "container", `"security": {"devices": ["/dev/kvm"]}`),
	"Security.privileged":          needsAllow("privileged", "container", `"security": {"privileged": true}`),
	"Security.read_only_root drop": harmless("it only takes away"),

	"PodTemplate.hostname":     harmless("only the pod itself resolves it"),
	"PodTemplate.host_network": needsAllow("host_network", "pod", `"host_network": true`),
	"PodTemplate.host_users":   needsAllow("host_users", "pod", `"host_users": true`),
	"PodTemplate.sysctls":      needsAllow("sysctls", "pod", `"sysctls": {"kernel.msgmax": "99"}`),
	"PodTemplate.devices":      charged(api.QuotaDevices, "pod", `"devices": {"nvidia.com/gpu": 2}`),
	"PodTemplate.pull":         bounded("pulls have slots for each namespace"),
	"PodTemplate.pull_secret":  harmless("it names a secret of the same namespace"),

	"Identity.audience ttl": bounded("at most 8 tokens every 5m, whose subject names the team's own namespace"),

	"Placement.require prefer spread max_skew one_per": harmless("it only narrows the nodes that accept the pod"),
	"Placement.affinity anti_affinity":                 harmless("it names apps of the same namespace"),
	"Placement.tolerate": needsAllow(
		"tolerate",
		"pod",
		`"placement": {"tolerate": ["dedicated"]}`,
	),
	"Placement.priority": needsAllow(
		"max_priority",
		"pod",
		`"placement": {"priority": 51}`,
	),

	"Restart.backoff max_backoff reset_after attempts": bounded("restarts are at least 100ms apart"),
	"Stop.signal pre_stop":                             harmless("it acts within the container"),
	"Stop.grace_period":                                bounded("at most 1h, and the pod is charged until it ends"),

	"Access.from": {in: "pod", attrs: `"access": {"from": ["bank/*"]}`, refusal: "allow.access.from"},
	"Access.to":   {in: "pod", attrs: `"access": {"to": ["outside"]}`, refusal: "allow.access.to"},

	"AppSpec.replicas":            charged(api.QuotaReplicas, "app", `"replicas": 5`),
	"AppSpec.per_node":            charged(api.QuotaCPU, "app", `"per_node": true, "cpu": "3"`),
	"AppSpec.deletion_protection": harmless("it keeps only the team's own object"),
	"Scale.max":                   charged(api.QuotaReplicas, "app", `"scale": {"max": 5, "cpu_percent": 50}`),
	"Scale.min cpu_percent memory_percent requests idle down_window up_window": bounded("scale.max is charged"),
	"ScaleMetric.app name labels per_pod": bounded(
		"a node limits the scrapes of each namespace",
	),
	"Stateful.on_isolation order": harmless(
		"it decides only about the team's own pods",
	),

	"Update.surge":  charged(api.QuotaReplicas, "app", `"update": {"surge": 5}`),
	"Update.canary": charged(api.QuotaReplicas, "app", `"replicas": 3, "update": {"canary": 3}`),
	"Update.strategy auto_promote max_parallel healthy_for deadline failure_budget on_failure": bounded(
		"old pods are charged until they end"),
	"Update.check_requests":       harmless("the edges are asked once for all rollouts"),
	"Update.initial_grace_period": bounded("failed pods are replaced with a backoff"),
	"Update.min_available": bounded(
		"at most replicas; it can delay a drain until its deadline, or until --force",
	),

	"JobSpec.parallelism": charged(api.QuotaReplicas, "job", `"completions": 5, "parallelism": 5`),
	"JobSpec.completions": charged(api.QuotaObjectBytes, "job", `"completions": 100`),
	"JobSpec.retries":     charged(api.QuotaObjectBytes, "job", `"retries": 100`),
	"JobSpec.keep":        charged(api.QuotaObjectBytes, "job", `"keep": 100`),
	"JobSpec.schedule time_zone concurrency catch_up": bounded("one run a minute, whose pods are charged"),
	"JobSpec.deadline triggers suspend":               harmless("it starts or ends the team's own runs"),
	"JobSpec.deletion_protection":                     harmless("it keeps only the team's own object"),

	"Driver.name": needsAllow("drivers", "app", `"driver": {"name": "ebs", "role": "controller"}`),

	"Driver.socket role parameters secret": harmless("only an app that allow.drivers permits has it"),

	"VolumeDriver.name secret": bounded("the volume gets new data, whose size is charged, with the team's own secret"),
	"VolumeDriver.parameters": needsAllow("driver_settings", "volume",
		`"driver": {"name": "ebs", "parameters": {"a": "b"}}`),
	"VolumeDriver.mount_flags": needsAllow("driver_settings", "volume",
		`"driver": {"name": "ebs", "mount_flags": ["a"]}`),
	"VolumeDriver.handle": needsAllow("driver_settings", "volume", `"driver": {"name": "ebs", "handle": "vol-1"}`),

	"VolumeSpec.size":                charged(api.QuotaStorage, "volume", `"size": "2Gi"`),
	"VolumeSpec.node":                bounded("its size is charged"),
	"VolumeSpec.writers":             harmless("it shares the volume only among the team's own pods"),
	"VolumeSpec.deletion_protection": harmless("it keeps only the team's own object"),

	"VolumeSpec.before_copy": harmless("it runs within the limits of the team's own container"),
	"Backup.to": needsAllow("host_paths", "volume",
		`"size": "16Mi", "backup": {"to": "/srv", "secret": {"name": "s"}}`),
	"Backup.enabled": charged(api.QuotaStorage, "volume",
		`"backup": {"to": "s3:https://s3.example.com/b", "secret": {"name": "s"}, "enabled": true}`),
	"BackupKeep.last hourly daily weekly monthly yearly": harmless("it removes only the team's own backups"),

	"SecretRef.namespace name": bounded("a secret of another namespace opens only the team's own backups"),
	"Backup.max_freeze":        harmless("it delays only the team's own writes"),
	"Backup.schedule":          bounded("restic has limits, and a namespace has a share of a node's slots"),
	"Backup.restore_test":      bounded("one test at a time, whose volume and job are charged"),
	"RestoreCheck.image command user memory pull_secret deadline": bounded("it is admitted as a job"),

	"VolumeFrom.backup_of at": bounded("it names a volume that is the team's own, or shared with it"),
	"VolumeShare.with":        bounded("two copies at a time take the team's own quota"),
	"VolumeShare.all_data":    harmless("it gives away only the team's own data"),
	"VolumeFrom.repository": needsAllow("host_paths", "volume",
		`"from": {"repository": "/srv", "secret": {"name": "s"}}`),

	"ServiceSpec.app":               harmless("it names an app of the same namespace"),
	"ServiceSpec.apps":              bounded("at most 100 apps of the same namespace"),
	"ServiceSpec.resolves_to":       bounded("at most 100 DNS records; pods connect under their own access rules"),
	"ServiceSpec.publish_not_ready": harmless("it selects among the team's own pods"),
	"ServiceSpec.ip":                bounded("one address for each service, and services are charged"),
	"ServiceSpec.all_ports": harmless(
		"it reaches only what the addresses of the team's own pods do",
	),
	"ServiceSpec.aliases":                           bounded("at most 16 names, in the team's own namespace"),
	"ServiceSpec.pods affinity keep_client_address": harmless("it selects among the team's own pods"),
	"ServiceSpec.ipv6":                              bounded("one more external address, which is charged"),
	"ServicePort.target protocol":                   harmless("it selects a port of the team's own pods"),
	"ServicePort.port": charged(api.QuotaServicePorts, "service",
		`"ports": {"a": {"port": 1}, "b": {"port": 2}, "c": {"port": 3}}`),
	"ServicePort.node_port": charged(api.QuotaNodePorts, "service",
		`"ports": {"a": {"port": 1, "node_port": 31000}}`),
	"ExternalSpec.external":    needsAllow("external", "service", `"external": true`),
	"ExternalSpec.external_ip": needsAllow("external", "service", `"external_ip": "203.0.113.7"`),
	"ExternalSpec.external_ipv6": needsAllow("external", "service",
		`"ipv6": true, "external_ipv6": "2001:db8::7"`),

	"RouteSpec.hosts":            charged(api.QuotaHosts, "route", `"hosts": ["a.example.com", "b.example.com"]`),
	"RouteSpec.service http":     harmless("it concerns only the route's own hosts"),
	"RouteSpec.on_demand":        bounded("each domain needs allow.hosts, and is charged as a host"),
	"RouteTLS.issuer":            bounded("hosts are charged, and a namespace has a share of the ACME orders"),
	"RouteTLS.secret":            harmless("it names a secret of the same namespace"),
	"RoutePath.path exact":       bounded("at most 500 rules"),
	"RoutePath.service services": harmless("it selects among the team's own pods"),

	"RouteSettings.mirror":                        bounded("at most 4 services of the same namespace"),
	"RouteSettings.port protocol sticky":          harmless("it selects among the team's own pods"),
	"RouteSettings.timeout rate_limit allow deny": harmless("it only ends or refuses requests of the route"),

	"RouteSettings.compress": bounded("a namespace has a share of the edge's encoders"),
	"RouteBody.max buffer":   bounded("a namespace has a share of the edge's buffers"),

	"RoutePath.pattern":      bounded("RE2 takes linear time, and the size of patterns and paths is limited"),
	"RoutePath.delegate":     harmless("it gives away only paths of the route's own hosts"),
	"RouteSpec.delegated_by": harmless("the route gets only the requests that another one delegates to it"),

	"RouteAuth.service port path": bounded("a service of another namespace must permit it with auth_for"),
	"RouteAuth.basic_secret": bounded(
		"bcrypt gets a share of each edge's CPU, for which namespaces take turns",
	),
	"RouteAuth.sign_in headers none": harmless("it changes only messages of the route"),
	"ServiceSpec.auth_for":           harmless("it opens only the team's own service"),

	"RouteWhen.methods headers query": harmless("it compares exact values"),
	"RouteTLS.min_version hsts":       harmless("it concerns only the route's own hosts"),
	"RouteClients.ca optional":        harmless("it only refuses clients of the route"),
	"RouteVerify.ca name":             harmless("it only refuses targets of the route"),
	"RoutePath.url": needsAllow(
		"urls",
		"route",
		`"paths": {"/": {"url": "https://old.example.com"}}`,
	),
	"RouteResponse.status body content_type": bounded("at most 256Ki, which are charged"),
	"RouteErrors.statuses service port path": bounded(
		"one more request, to a service of the same namespace",
	),
	"RouteRedirect.scheme host port path prefix status": harmless("the client follows it, not the edge"),
	"RouteRewrite.host path prefix": harmless(
		"the request still goes to the team's own pods",
	),
	"RouteHeaders.set add remove":                                  harmless("it changes only messages of the route"),
	"RouteCORS.origins methods headers expose credentials max_age": harmless("it changes only responses of the route"),
	"RouteRetry.attempts statuses timeout backoff":                 bounded("at most 10 retries"),

	"ConfigSpec.data":              charged(api.QuotaObjectBytes, "config", `"data": {"a": "`+bulk+`"}`),
	"ConfigSpec.binary_data":       charged(api.QuotaObjectBytes, "config", `"binary_data": {"b": "`+bulk+`"}`),
	"SecretSpec.data":              charged(api.QuotaObjectBytes, "secret", `"data": {"a": "`+bulk+`"}`),
	"SecretSpec.binary_data":       charged(api.QuotaObjectBytes, "secret", `"binary_data": {"b": "`+bulk+`"}`),
	"SecretSpec.hash":              harmless("it names a version of the same secret"),
	"SecretSpec.keys key_versions": harmless("a write must not set it"),
	"Generate.length":              charged(api.QuotaObjectBytes, "secret", `"generate": {`+generateKeys(150)+`}`),
	"Generate.charset version":     harmless("it changes only the team's own value"),
}

const ordinalVolume = `"mounts": {"/d": {"volume": "data", "size": "600Mi"}}`

// bulk is text, and base64, that exceeds quota.object_bytes of probeNamespace.
var bulk = strings.Repeat("x", 127<<10)

// generateKeys returns n entries of generate, with values of 1Ki.
func generateKeys(n int) string {
	var keys []string
	for i := range n {
		keys = append(keys, fmt.Sprintf(`"k%d": {"length": 1024}`, i))
	}

	return strings.Join(keys, ",")
}

// probeNamespace accepts the objects of probeTargets, and little more.
var probeNamespace = api.NamespaceSpec{
	Quota: &api.Quota{
		CPU:          "2",
		Memory:       "2Gi",
		Replicas:     new(4),
		Storage:      "1Gi",
		ServicePorts: new(2),
		NodePorts:    new(0),
		Hosts:        new(1),
		ObjectBytes:  "128Ki",
		Devices:      new(1),
	},
	Allow: &api.Allow{
		Root:       new(false),
		Hosts:      []string{"*.example.com"},
		Tolerate:   []string{"dedicated=shop"},
		Registries: []string{"registry.example.com"},
		Access:     &api.Access{From: []string{"shop/*"}, To: []string{"shop/*"}},
	},
}

// probeTarget is a place for attributes in a valid spec.
type probeTarget struct {
	name string
	base string // attributes that the place needs, unless the probe has them
	spec string // format of the spec, with %s for the place
	try  func(t *testing.T, c *client.Client, spec string) (refusals []string)
}

const probeImage = `"image": "registry.example.com/web:1"`

var (
	probeApp = probeTarget{"app", probeImage, "%s", tryWrite(api.Apps)}
	probeJob = probeTarget{"job", probeImage, "%s", tryWrite(api.Jobs)}

	probeTargets = map[string][]probeTarget{
		"container": {
			probeApp,
			probeJob,
			{"init", probeImage + `, "name": "first"`, `{` + probeImage + `, "init": [%s]}`, tryWrite(api.Apps)},
			{"sidecar", probeImage, `{` + probeImage + `, "sidecars": {"log": %s}}`, tryWrite(api.Jobs)},
		},
		"pod":     {probeApp, probeJob},
		"app":     {probeApp},
		"job":     {probeJob},
		"volume":  {{"volume", `"size": "1Gi"`, "%s", tryWrite(api.Volumes)}},
		"service": {{"service", `"app": "web", "ports": {"http": {"port": 80}}`, "%s", tryWrite(api.Services)}},
		"route":   {{"route", `"hosts": ["a.example.com"], "service": "web"`, "%s", tryWrite(api.Routes)}},
		"config":  {{"config", `"data": {"a": "1"}`, "%s", tryWrite(api.Configs)}},
		"secret":  {{"secret", `"data": {"a": "1"}`, "%s", tryWrite(api.Secrets)}},
	}
)

// build returns the spec with the attributes, which replace those of the base.
func (p probeTarget) build(t *testing.T, attrs string) string {
	t.Helper()

	merged := map[string]json.RawMessage{}
	for _, text := range []string{p.base, attrs} {
		mustSucceed(t, json.Unmarshal([]byte("{"+text+"}"), &merged))
	}

	return fmt.Sprintf(p.spec, must(json.Marshal(merged))(t))
}

// tryWrite returns a function that returns how the cluster refuses a spec: as a dry run, and in a plan.
// A refusal is empty if the spec is accepted.
func tryWrite[O api.Any](kind *api.Kind[O]) func(*testing.T, *client.Client, string) []string {
	return func(t *testing.T, c *client.Client, spec string) []string {
		t.Helper()

		var o O
		mustSucceed(t, json.Unmarshal([]byte(`{"meta": {"namespace": "shop", "name": "x"}, "spec": `+spec+`}`), &o))

		written := ""
		if _, err := client.Edit(c, kind).DryRun(t.Context(), o); err != nil {
			written = err.Error()

			if api.BlockerOf(err) == nil {
				t.Errorf(
					"%s: the rejection %q has no blocker, although a change of the namespace resolves it",
					spec,
					err,
				)
			}
		}

		plan := must(client.Edit(c, kind).Plan(t.Context(), o, nil))(t)

		if heading := api.Deref(plan.FindRejection()).Summary; strings.HasSuffix(heading, "does not allow this") {
			t.Errorf("%s: got the heading %q, want one that names the privilege", spec, heading)
		}

		var planned strings.Builder
		for _, e := range plan.Errors {
			planned.WriteString(e.Message)
		}

		for _, w := range plan.Warnings {
			if w.Reason == api.WarnRefusedNow {
				planned.WriteString(w.Message)
			}
		}

		return []string{written, planned.String()}
	}
}

// collectFields adds the fields below a type as Type.field. Of a field with structs, it adds their fields.
func collectFields(of reflect.Type, into map[string]bool) (isStruct bool) {
	for slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Map, reflect.Slice}, of.Kind()) {
		of = of.Elem()
	}

	if of.Kind() != reflect.Struct {
		return false
	}

	owner := of.Name()
	if owner == "Init" || owner == "Program" || owner == "ContainerSettings" {
		owner = "Container"
	}

	for field := range of.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if name != "-" && !collectFields(field.Type, into) {
			into[owner+"."+name] = true
		}
	}

	return true
}

// TestEveryFieldIsClassified fails for a new field until somebody has decided what keeps it from harming others.
// Derived kinds are left out: TestUsersCannotBypassAdmissionWithPods covers them.
func TestEveryFieldIsClassified(t *testing.T) {
	fields := map[string]bool{}
	for _, kind := range api.Kinds {
		if info := kind.Info(); info.Scope == api.Namespaced && !info.Derived {
			collectFields(info.Spec, fields)
		}
	}

	for entry := range fieldClasses {
		owner, names, _ := strings.Cut(entry, ".")
		for name := range strings.FieldsSeq(names) {
			if !fields[owner+"."+name] {
				t.Errorf("%s.%s is classified twice, or does not exist", owner, name)
			}

			delete(fields, owner+"."+name)
		}
	}

	for _, field := range slices.Sorted(maps.Keys(fields)) {
		t.Errorf("%s is not in fieldClasses: charge it, check it against allow, or say why it is bounded or harmless",
			field)
	}
}

// TestQuotaAndPolicyRefuse checks each charged field, and each that must be allowed, wherever it can appear.
func TestQuotaAndPolicyRefuse(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")

	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		makeNamespace(t, c, "shop", probeNamespace)

		for _, targets := range probeTargets {
			for _, target := range targets {
				if got := strings.Join(target.try(t, c, target.build(t, "")), ""); got != "" {
					t.Errorf("plain %s: got %q, want no refusal", target.name, got)
				}
			}
		}

		for field, class := range fieldClasses {
			if class.reason == "" && probeTargets[class.in] == nil {
				t.Errorf("%s has neither a reason nor a place for its value", field)
			}

			for _, target := range probeTargets[class.in] {
				for _, got := range target.try(t, c, target.build(t, class.attrs)) {
					if !strings.Contains(got, class.refusal) {
						t.Errorf("%s in %s: got %q, want a refusal with %q", field, target.name, got, class.refusal)
					}
				}
			}
		}
	})
}
