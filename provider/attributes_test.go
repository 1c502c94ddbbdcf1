//go:build !race

package provider_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// attributeCase has test values for every attribute of a kind, as JSON.
type attributeCase struct {
	kind api.Info
	// base is part of every configuration.
	base string
	// changes are updates in place. Each starts from base, and is reverted afterwards.
	changes []string
	// equivalent are pairs with the same meaning: the plan from the first to the second is empty.
	equivalent [][2]string
	// replacements are changes that replace the object.
	replacements []string
	// irreversible are changes that cannot be reverted. They come last.
	irreversible []string
	// configOnly are attributes whose values are only in the configuration.
	configOnly []string
	// unsupported are attributes that the kind has, but does not accept, with all below them.
	unsupported []string
	// prepare creates what the object needs in its namespace.
	prepare func(t *testing.T, c *cluster, namespace string)
	// restore restores what was deleted together with the object.
	restore func()
	// needsOwnCluster is set if the test writes the network, of which a cluster has only one.
	needsOwnCluster bool
}

// healthCheckTypes are the types of health checks.
var healthCheckTypes = [...]string{
	`"http": "/up", "https": true, "headers": {"Host": "shop.test"}`,
	`"tcp": true`,
	`"exec": ["/up", "-q"]`,
	`"grpc": true, "grpc_service": "web.v1"`,
}

// buildHealthCheck returns the attributes of one check.
func buildHealthCheck(i int) string {
	const timing = `, "port": 8080, "interval": "3s", "timeout": "2s", "threshold": 4`

	return healthCheckTypes[i%len(healthCheckTypes)] + timing
}

// buildHealthChecks returns all checks of a container.
func buildHealthChecks(i int) string {
	return fmt.Sprintf(`{%s, "grace_period": "7s", "start": {%s}, "ready": {%s}, "live": {%s}}`,
		buildHealthCheck(i), buildDelayedCheck(i+1), buildDelayedCheck(i+2), buildDelayedCheck(i+3))
}

// buildDelayedCheck returns the attributes of a check for one purpose.
func buildDelayedCheck(i int) string { return buildHealthCheck(i) + `, "delay": "1ms"` }

// buildPrimaryCheck returns the attributes of an app with health.primary.
func buildPrimaryCheck(i int) string {
	return fmt.Sprintf(`{"stateful": {}, "health": {"exec": ["/up"], "primary": {%s}}}`, buildDelayedCheck(i))
}

// containerAttributes has the attributes that all types of containers have.
const containerAttributes = `
	"command": ["/bin/it", "-v"], "args": ["--all"], "working_dir": "/srv", "env": {"LEVEL": "info", "PORT": 8080},
	"cpu": "50m", "memory": "32Mi", "limits": {"cpu": 1, "memory": "64Mi", "pids": 100}, "ulimits": {"nofile": 65536, "core": "0:unlimited"},
	"secrets": {"URL": "db/url"}, "configs": {"MODE": "web/mode"},
	"files": {"/etc/it/a": {"content": "hello\n", "mode": "0444"}, "/etc/it/b": {"config": "web/mode"}, "/run/it/c": {"secret": "db/url", "mode": "0400"}},
	"mounts": {"/data": {"volume": "data", "read_only": true, "path": "html", "from_image": false}, "/tmp": {"scratch": "8Mi", "name": "tmp", "in_memory": true, "owner": "999:999", "mode": "0700"}, "/logs": {"host": "/var/log", "writers": "node"},
		"/etc/web": {"config": "web", "secret": "db"}},
	"security": {"user": "10001:10001", "read_only_root": true, "add": ["NET_ADMIN"], "drop": ["ALL"], "no_new_privileges": true,
		"seccomp": "unconfined", "apparmor": "unconfined", "devices": ["/dev/fuse"], "privileged": true}`

// ownNamespace stands for the namespace of the test.
const ownNamespace = "own-namespace"

const backupAttributes = `{"to": "s3:https://s3.test/backups", "secret": {"namespace": "own-namespace", "name": "backup"}, "schedule": "@daily", "max_freeze": "1m",
	"keep": {"last": 1, "hourly": 2, "daily": 3, "weekly": 4, "monthly": 5, "yearly": 6}, "restore_test": "@weekly", "enabled": true,
	"check": {"image": "check:1", "command": ["true"], "user": "999", "memory": "64Mi", "pull_secret": "registry", "deadline": "1m"}}`

// podTemplates has the attributes of the pods of apps and jobs, except for the main container.
var podTemplates = []string{
	`{"init_process": true, ` + containerAttributes + "}",
	`{"health": ` + buildHealthChecks(0) + `}`,
	`{"health": ` + buildHealthChecks(1) + `}`,
	`{"health": ` + buildHealthChecks(2) + `}`,
	`{"health": ` + buildHealthChecks(3) + `}`,
	`{"health": {"from_image": true}, "sidecars": {"log": {"image": "vector:1", "health": {"from_image": true}}}}`,
	`{"ports": {"http": 80, "dns": "53/udp"}}`,
	`{"init": [{"name": "first", "image": "setup:1", ` + containerAttributes + `}, {"name": "then"}]}`,
	`{"sidecars": {"log": {"image": "vector:1", "init_process": true, "ports": {"metrics": 9100}, "health": ` +
		buildHealthChecks(0) + `, ` + containerAttributes + `}}}`,
	`{"sidecars": {"log": {"image": "vector:1", "health": ` + buildHealthChecks(1) +
		`}, "mesh": {"image": "mesh:1", "health": ` + strings.ReplaceAll(buildHealthChecks(2), "8080", "8081") +
		`}}}`,
	`{"sidecars": {"log": {"image": "vector:1", "health": ` + buildHealthChecks(3) + `}}}`,
	`{"placement": {"require": {"disk": "ssd|nvme", "zone": "!b"}, "prefer": {"arch": "amd64"}, "spread": "zone", "max_skew": 1, "one_per": "node",
		"affinity": {"cache": "node"}, "anti_affinity": {"batch": "zone"}, "tolerate": ["dedicated=shop", "spot"], "priority": 70}}`,
	`{"restart": {"backoff": "2s", "max_backoff": "30s", "reset_after": "5m", "attempts": 3}}`,
	`{"stop": {"signal": "SIGINT", "pre_stop": ["/bin/drain"], "grace_period": "2s"}}`,
	`{"hostname": "Mail_1.example.com"}`,
	`{"host_network": true}`,
	`{"host_users": true}`,
	`{"devices": {"nvidia.com/gpu": 2}}`,
	`{"access": {"from": ["api:80", "billing/*"], "to": []}}`,
	`{"access": {"from": [], "to": ["*.example.com"]}}`,
	`{"sysctls": {"net.core.somaxconn": 1024, "kernel.shm_rmid_forced": "1"}}`,
	`{"pull": "always", "pull_secret": "db"}`,
	`{"identities": {"aws": {"audience": "sts.amazonaws.com", "ttl": "2h"}}}`,
	`{"labels": {"team": "shop"}}`,
}

// terraformOptions are attributes that only Terraform uses.
var terraformOptions = []string{
	`{"adopt": true}`,
	`{"wait": false}`,
	`{"on_create_failure": "delete"}`,
	`{"ignore_image_changes": true}`,
	`{"timeouts": {"create": "2m", "update": "2m", "delete": "1m"}}`,
}

// prepareNamespace grants a namespace all permissions, and creates the configs, secrets and volumes that
// containers refer to.
func prepareNamespace(t *testing.T, c *cluster, namespace string) {
	t.Helper()

	_, err := client.Of(c.Client(), api.Namespaces).Put(t.Context(), &api.Namespace{
		Meta: api.Meta{Name: namespace},
		Spec: api.NamespaceSpec{Allow: &api.Allow{
			Privileged:     new(true),
			HostNetwork:    new(true),
			HostPaths:      []string{"/var/log"},
			Devices:        []string{"/dev/fuse"},
			Capabilities:   []string{"NET_ADMIN"},
			Sysctls:        []string{"net.core.somaxconn"},
			HostUsers:      new(true),
			Drivers:        []string{"ebs"},
			DriverSettings: []string{"ebs"},
			MaxPriority:    new(70),
			Tolerate:       []string{"dedicated", "spot"},
		}},
	})
	if err != nil {
		t.Fatal(err)
	}

	_, err = client.Of(c.Client(), api.Configs).Create(t.Context(), &api.Config{
		Meta: api.Meta{Namespace: namespace, Name: "web"},
		Spec: api.ConfigSpec{Data: map[string]string{"mode": "fast"}},
	})
	if err != nil {
		t.Fatal(err)
	}

	_, err = client.Of(c.Client(), api.Secrets).Create(t.Context(), &api.Secret{
		Meta: api.Meta{Namespace: namespace, Name: "db"},
		Spec: api.SecretSpec{Data: map[string]string{"url": "one", "username": "me", "password": "mine"}},
	})
	if err != nil {
		t.Fatal(err)
	}
}

// createServiceTargets creates the apps that services refer to. Without them, each write of a service would
// wait for its app.
func createServiceTargets(t *testing.T, c *cluster, namespace string) {
	t.Helper()

	for _, name := range []string{"web", "api"} {
		app := &api.App{Meta: api.Meta{Namespace: namespace, Name: name}}

		app.Spec.Image = "nginx:1"
		app.Spec.Replicas = new(0)
		app.Spec.Ports = map[string]api.Port{"http": "80", "dns": "53/udp"}
		if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
			t.Fatal(err)
		}
	}
}

// attributeCases has test values for all kinds except nodes.
var attributeCases = map[string]*attributeCase{
	"App": {
		kind:    api.Apps.Info(),
		prepare: prepareNamespace,
		base:    `{"name": "web", "image": "nginx:1", "replicas": 0, "update": {"healthy_for": "0s"}}`,
		changes: append(append([]string{
			`{"image": "nginx:2"}`,
			`{"replicas": 2}`,
			`{"replicas": null, "scale": {"min": 1, "max": 3, "cpu_percent": 70, "memory_percent": 80, "requests": 20, "idle": "1h", "down_window": "1m", "up_window": "1s"}}`,
			`{"replicas": null, "ports": {"metrics": "9100"}, "scale": {"max": 3, "metric": {"app": "web", "name": "tasks", "labels": {"queue": "mail"}, "per_pod": 10}}}`,
			`{"replicas": null, "per_node": true}`,
			`{"driver": {"name": "ebs", "socket": "/run/csi/csi.sock", "role": "controller", "secret": "db", "parameters": {"type": "gp3"}}}`,
			`{"stateful": {"on_isolation": "keep", "order": "parallel"}, "mounts": {"/data": {"volume": "data", "size": "64Mi"}},
				"init": [{"name": "first", "mounts": {"/data": {"volume": "data", "size": "64Mi"}}}], "sidecars": {"log": {"image": "log:1", "mounts": {"/data": {"volume": "data", "size": "64Mi"}}}}}`,
			buildPrimaryCheck(0),
			buildPrimaryCheck(1),
			buildPrimaryCheck(2),
			buildPrimaryCheck(3),
			`{"update": {"check_requests": false, "strategy": "recreate", "max_parallel": 2, "surge": 0, "min_available": 0, "healthy_for": "1s", "deadline": "1m", "initial_grace_period": "1m", "failure_budget": 1, "on_failure": "pause"}}`,
			`{"update": {"max_parallel": "50%", "surge": "25%", "healthy_for": "0s"}}`,
			`{"update": {"strategy": "rolling", "canary": 1, "auto_promote": "1s", "healthy_for": "0s"}}`,
			`{"env": {"TEXT": "żółć 🦀 \"${x}\" %{y}\n  indented\n", "EMPTY": ""}, "args": ["", " a "], "cpu": "0.250", "memory": "67108864", "stop": {"grace_period": "0m1.5s"}}`,
			`{"env": {}, "args": [], "command": [], "labels": {}, "ports": {}, "sidecars": {}, "init": [], "placement": {"require": {}}, "files": {}, "mounts": {}, "stop": {}, "restart": {}}`,
			`{"deletion_protection": true}`,
		}, podTemplates...), terraformOptions...),
		equivalent: [][2]string{
			{`{"cpu": "1000m", "memory": "1Gi"}`, `{"cpu": 1, "memory": "1024Mi"}`},
			{`{"limits": {"cpu": "500m", "memory": "1.5Gi"}}`, `{"limits": {"cpu": "0.5", "memory": "1536Mi"}}`},
			{
				`{"stop": {"grace_period": "60s"}, "restart": {"backoff": "1500ms"}}`,
				`{"stop": {"grace_period": "1m"}, "restart": {"backoff": "1.5s"}}`,
			},
			{`{"ports": {"http": 80}}`, `{"ports": {"http": "80/tcp"}}`},
			{
				`{"sidecars": {"log": {"image": "log:1", "cpu": "100m"}}}`,
				`{"sidecars": {"log": {"image": "log:1", "cpu": 0.1, "env": {}}}}`,
			},
			{`{"mounts": {"/tmp": {"scratch": "1Gi"}}}`, `{"mounts": {"/tmp": {"scratch": "1024Mi"}}}`},
		},
		replacements: []string{`{"name": "web2"}`, `{"namespace": "default"}`},
		unsupported:  []string{"sidecars.*.health.primary"},
	},
	"Job": {
		kind:    api.Jobs.Info(),
		prepare: prepareNamespace,
		base:    `{"name": "mend", "image": "exit-0:1", "suspend": true}`,
		changes: append(append([]string{
			`{"image": "exit-0:2"}`,
			`{"completions": 3, "parallelism": 2, "retries": 1, "deadline": "1h", "keep": 2}`,
			`{"triggers": {"schema": 1}}`,
			`{"schedule": "0 0 1 1 *", "time_zone": "Europe/Berlin", "concurrency": "replace", "catch_up": "10m"}`,
			`{"suspend": false}`,
			`{"deletion_protection": true}`,
		}, podTemplates...), terraformOptions...),
		replacements: []string{`{"name": "mend2"}`, `{"namespace": "default"}`},
		unsupported: []string{"mounts.*.size", "init.*.mounts.*.size", "sidecars.*.mounts.*.size",
			"health.primary", "sidecars.*.health.primary"},
	},
	"Config": {
		kind: api.Configs.Info(),
		base: `{"name": "web", "data": {"mode": "fast"}}`,
		changes: []string{
			`{"data": {"mode": "slow", "nginx.conf": "events {}\n"}}`,
			`{"binary_data": {"trust.jks": "/u3+7Q=="}}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`, `{"wait": false}`, `{"timeouts": {"create": "1m", "update": "1m", "delete": "1m"}}`,
		},
		replacements: []string{`{"name": "web2"}`, `{"namespace": "default"}`},
	},
	"Secret": {
		kind: api.Secrets.Info(),
		base: `{"name": "db", "data_wo": {"url": "one"}}`,
		changes: []string{
			`{"data_wo": {"url": "two", "user": "me"}}`,
			`{"binary_data_wo": {"key.jks": "/u3+7Q=="}}`,
			`{"generate": {"password": {"length": 40, "charset": "hex", "version": 2}}}`,
			`{"data_wo_version": 1}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`, `{"wait": false}`, `{"timeouts": {"create": "1m", "update": "1m", "delete": "1m"}}`,
		},
		replacements: []string{`{"name": "db2"}`, `{"namespace": "default"}`},
		configOnly:   []string{"data_wo", "binary_data_wo", "hash"},
	},
	"Service": {
		kind:            api.Services.Info(),
		needsOwnCluster: true,
		prepare: func(t *testing.T, c *cluster, namespace string) {
			createServiceTargets(t, c, namespace)
			createPool(t, c, namespace)
		},
		base: `{"name": "web", "app": "web", "ports": {"http": {"port": 80}}}`,
		changes: []string{
			`{"app": "api"}`,
			`{"ports": {"http": {"port": 8080, "target": 80, "node_port": 31907, "protocol": "tcp"}, "dns": {"port": 53, "target": "dns", "protocol": "udp"}}}`,
			`{"affinity": "client_ip"}`,
			`{"pods": "standby"}`,
			`{"pods": "ready", "all_ports": true}`,
			`{"aliases": ["www", "shop_web_1"]}`,
			`{"app": null, "ports": null, "apps": ["web", "api"], "publish_not_ready": true}`,
			`{"app": null, "ports": null, "resolves_to": ["DB.example.com."]}`,
			`{"auth_for": ["shop", "preview-*"]}`,
			`{"ip": "10.96.66.6"}`,
			`{"external": true, "keep_client_address": true}`,
			`{"external": true, "ipv6": true}`,
			`{"external_ip": "198.18.0.12", "external_ipv6": "FD00:1::0012", "ipv6": true}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`,
			`{"timeouts": {"delete": "1m"}}`,
		},
		replacements: []string{`{"name": "web2"}`, `{"namespace": "default"}`},
	},
	"Route": {
		kind:    api.Routes.Info(),
		prepare: createRouteTargets,
		base:    `{"name": "web", "hosts": ["a.walk.test"], "paths": {"/": {"redirect": {"host": "example.org"}}}}`,
		changes: []string{
			`{"hosts": ["*.walk.test", "b.walk.test"], "tls": {"issuer": "cluster"}}`,
			`{"http": "only"}`,
			`{"tls": {"secret": "tls"}}`,
			`{"wait": false}`,
			`{"wait": false, "delegated_by": "default"}`,
			`{"service": "web", "on_demand": "/domains/check"}`,
			`{"service": "web", "defaults": {"port": "http", "mirror": {"next": 10}, "rewrite": {"host": "api.test", "prefix": "/v1"},
					"request_headers": {"set": {"A": "1"}, "add": {"B": "2"}, "remove": ["C"]}, "response_headers": {"set": {"A": "1"}, "add": {"B": "2"}, "remove": ["C"]},
					"cors": {"origins": ["https://app.test"], "methods": ["PUT"], "headers": ["A"], "expose": ["B"], "credentials": true, "max_age": "1h"},
					"timeout": "30s", "retry": {"attempts": 2, "statuses": [503], "timeout": "5s", "backoff": "10ms"}, "sticky": true,
					"body": {"max": "50Mi", "buffer": true}, "compress": true, "rate_limit": "50/s", "allow": ["10.0.0.0/8"], "deny": ["10.0.0.1"],
					"auth": {"service": "next", "port": "http", "path": "/auth", "sign_in": "https://sso.test/start", "headers": ["X-User"]}},
				"paths": {"/open": {"auth": {"none": true}, "deny": []}, "/ops": {"auth": {"basic_secret": "users"}}}}`,
			`{"service": "web", "defaults": {"rewrite": {"path": "/closed"}, "auth": {"basic_secret": "users"}}}`,
			`{"wait": false, "service": "web", "defaults": {"auth": {"none": true}}, "paths": {"/billing": {"delegate": "billing"},
				"user": {"pattern": "^/u/([^/]+)$", "rewrite": {"path": "/users/$1"},
					"auth": {"service": "next", "port": "http", "path": "/auth", "sign_in": "/start", "headers": ["X-User"]}}}}`,
			`{"tls": {"min_version": "1.3", "hsts": "8760h", "clients": {"ca": "tls/tls.crt", "optional": true}}}`,
			`{"service": "web", "defaults": {"protocol": "https", "verify": {"ca": "tls/tls.crt", "name": "web"},
					"errors": {"statuses": [503], "service": "next", "port": "http", "path": "/sorry"}},
				"paths": {"/down": {"respond": {"status": 503, "body": "{}", "content_type": "application/json"}},
					"/old": {"url": "https://old.walk.test", "verify": {"ca": "tls/tls.crt", "name": "old"},
						"errors": {"statuses": [502], "service": "web", "port": "http", "path": "/old"}}}}`,
			`{"service": "web", "paths": {
				"/old": {"redirect": {"scheme": "https", "port": 8443, "path": "/new", "status": 301}}, "/docs": {"redirect": {"prefix": "/help"}},
				"/api": {"service": "next", "port": "http", "protocol": "h2c", "mirror": {"next": 10}, "rewrite": {"host": "api.test", "prefix": "/"},
					"timeout": "30s", "retry": {"attempts": 2, "statuses": [503], "timeout": "5s", "backoff": "10ms"}, "sticky": true,
					"body": {"max": "50Mi", "buffer": true}, "compress": true,
					"rate_limit": "50/s", "allow": ["10.0.0.0/8"], "deny": ["10.0.0.1"]},
				"beta": {"path": "/", "exact": true, "when": {"methods": ["GET"], "headers": {"X-Beta": "1"}, "query": {"v": "2"}},
					"services": {"web": 95, "next": 5}, "rewrite": {"path": "/beta"}, "allow": ["10.0.0.0/8"], "deny": [],
					"request_headers": {"set": {"A": "1"}, "add": {"B": "2"}, "remove": ["C"]}, "response_headers": {"set": {"A": "1"}, "add": {"B": "2"}, "remove": ["C"]},
					"cors": {"origins": ["https://app.test"], "methods": ["PUT"], "headers": ["A"], "expose": ["B"], "credentials": true, "max_age": "1h"}}}}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`,
			`{"timeouts": {"create": "1m", "update": "1m", "delete": "1m"}}`,
		},
		replacements: []string{`{"name": "web2"}`, `{"namespace": "default", "hosts": ["walk.test"]}`},
	},
	"Namespace": {
		kind: api.Namespaces.Info(),
		prepare: func(t *testing.T, c *cluster, _ string) {
			template := &api.Namespace{
				Meta: api.Meta{Name: "walks"},
				Spec: api.NamespaceSpec{Quota: &api.Quota{}, Previews: &api.Previews{}},
			}
			if _, err := client.Of(c.Client(), api.Namespaces).Put(t.Context(), template); err != nil {
				t.Fatal(err)
			}
		},
		base: `{"name": "walked", "expires_after": "720h"}`,
		changes: []string{
			`{"description": "A team."}`,
			`{"expires_after": "48h"}`,
			`{"backup": ` + backupAttributes + `}`,
			`{"quota": {"cpu": 1}, "previews": {"max": 3, "expires_after": "24h"}}`,
			`{"force_destroy": true}`,
			`{"quota": {"cpu": 4, "memory": "8Gi", "replicas": 10, "volumes": 3, "storage": "10Gi"}}`,
			`{"quota": {"services": 5, "service_ports": 9, "node_ports": 0, "external_addresses": 1, "hosts": 3, "objects": 50, "object_bytes": "1Mi", "devices": 2}}`,
			`{"defaults": {"cpu": "50m", "memory": "64Mi", "pull_secret": "registry"}}`,
			`{"allow": {"privileged": true, "host_network": true, "hosts": ["*.walked.test"], "urls": ["old.test", "10.1.0.0/16"], "host_paths": ["/srv"], "devices": ["/dev/fuse"], "capabilities": ["NET_ADMIN"], "sysctls": ["net.core.*"], "node_ports": false, "external": true}}`,
			`{"allow": {"root": false, "host_users": true, "nodes_without_user_namespaces": false, "metadata": true, "registries": ["docker.io/library"], "max_priority": 70, "tolerate": ["spot"], "max_pids": 1000}}`,
			`{"allow": {"drivers": ["ebs"], "driver_settings": ["ebs"]}}`,
			`{"allow": {"registries": [], "access": {"from": ["billing/*"], "to": []}}}`,
			`{"allow": {"access": {"from": [], "to": ["*.example.com"]}}}`,
			`{"access": {"from": ["api:80", "billing/*"], "to": []}}`,
			`{"access": {"from": [], "to": ["*.example.com"]}}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`,
			`{"timeouts": {"delete": "1m"}}`,
		},
		equivalent: [][2]string{
			{`{"quota": {"cpu": 4, "memory": "8Gi"}}`, `{"quota": {"cpu": "4000m", "memory": "8192Mi"}}`},
			{`{"defaults": {"cpu": "50m", "memory": "64Mi"}}`, `{"defaults": {"cpu": 0.05, "memory": "65536Ki"}}`},
		},
		replacements: []string{`{"name": "walked2"}`, `{"name": "walks-1", "preview_of": "walks"}`},
	},
	"Network": {
		kind:            api.Networks.Info(),
		needsOwnCluster: true,
		base:            `{"name": "cluster"}`,
		changes: []string{
			`{"addresses": ["198.18.0.10-198.18.0.20", "fd00:1::10/124"], "edge": {"external": true}}`,
			`{"addresses": ["198.18.0.10", "fd00:1::10"], "edge": {"external_ip": "198.18.0.10", "external_ipv6": "fd00:1::10"}}`,
			`{"edge": {"nodes": {"edge": "yes"}, "trusted_proxies": ["198.18.0.0/24"], "default_host": "a.test", "proxy_protocol": true, "http3": false, "access_log": false}}`,
			`{"node_ports": {"allow": [1883, "8000-8099"], "addresses": ["198.18.0.0/24"]}}`,
			fmt.Sprintf(
				`{"acme": {"email": "ops@example.com", "directory": "https://127.0.0.1:1/dir", "ca_certificate": %q, "external_account": {"namespace": "default", "name": "acme"}}}`,
				acmeCA,
			),
			`{"acme": {"email": "ops@example.com", "directory": "https://127.0.0.1:1/dir", "resolvers": ["198.18.0.2"], "dns": {` +
				`"a.test": {"provider": "rfc2136", "secret": {"namespace": "default", "name": "dns"}, "server": "198.18.0.3", "name_servers": ["ns.a.test"]}, ` +
				`"b.test": {"provider": "route53", "zone": "acme.test", "zone_id": "Z1", "propagation_timeout": "5m"}}}}`,
			`{"encrypt": true, "ipv6": "fd00:c1::/96", "dns": {"corp.example": ["198.18.0.2"]}}`,
			`{"labels": {"team": "platform"}}`,
			`{"adopt": true}`,
			`{"timeouts": {"delete": "1m"}}`,
		},
	},
	"Role": {
		kind: api.Roles.Info(),
		base: `{"name": "walked", "rules": {"read": {"namespaces": ["default"], "kinds": ["apps"], "verbs": ["read"]}}}`,
		changes: []string{
			`{"description": "Those who look."}`,
			`{"rules": {"read": {"namespaces": ["default", "shop"], "kinds": ["apps", "pods"], "verbs": ["read", "logs"]}, "nodes": {"kinds": ["nodes"], "verbs": ["*"]}}}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`,
			`{"timeouts": {"delete": "1m"}}`,
		},
		replacements: []string{`{"name": "walked2"}`},
	},
	"Login": {
		kind: api.Logins.Info(),
		base: `{"name": "walked", "issuer": "https://id.test", "client_id": "cli", "rules": {"a": {"claims": {"sub": "ann"}, "roles": ["admin"]}}}`,
		changes: []string{
			`{"description": "Staff.", "issuer": "https://other.test", "scopes": ["openid", "groups"], "public_client_secret": "known",
				"ca_certificate": ` + strconv.Quote(
				acmeCA,
			) + `, "user": "upn", "assume_email_verified": true,
				"ttl": "1h", "max_ttl": "2h", "labels": {"team": "shop"}, "adopt": true, "timeouts": {"delete": "1m"}}`,
			`{"client_id": null, "audience": "clusterd", "rules": {"b": {"claims": {"repository": "acme/*"}, "roles": ["shop/deployer"]}}}`,
		},
		replacements: []string{`{"name": "walked2"}`},
	},
	"NodePool": {
		kind: api.NodePools.Info(),
		base: `{"name": "walked", "max_nodes": 3, "taints": {"spot": "yes"}}`,
		changes: []string{
			`{"max_nodes": 5, "taints": {"spot": "yes:no_execute"}, "remove_after": "1h", "scale_down_after": "1m"}`,
			`{"labels": {"team": "shop"}, "adopt": true, "timeouts": {"delete": "1m"}}`,
		},
		replacements: []string{`{"name": "walked2"}`},
	},
	"Notification": {
		kind: api.Notifications.Info(),
		base: `{"name": "walked", "url": {"secret": {"namespace": "hooks", "name": "chat"}}}`,
		changes: []string{
			`{"url": {"secret": {"namespace": "hooks", "name": "other"}}, "heartbeat": {"secret": {"namespace": "hooks", "name": "ping"}}}`,
			`{"namespaces": ["shop", "shop-*"]}`,
			`{"labels": {"team": "shop"}, "adopt": true, "timeouts": {"delete": "1m"}}`,
		},
		replacements: []string{`{"name": "walked2"}`},
	},
	"Token": {
		kind: api.Tokens.Info(),
		base: `{"name": "walked", "roles": ["admin"], "secret_wo": "0123456789abcdefghijklmnopqrstuvwxyzABCD"}`,
		changes: []string{
			`{"secret_wo": "1123456789abcdefghijklmnopqrstuvwxyzABCD"}`,
			`{"description": "For CI."}`,
			`{"expires_at": "2099-12-31T23:59:59+01:00"}`,
			`{"roles": ["looks", "walks"]}`,
			`{"secret_wo_version": 1}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`, `{"timeouts": {"delete": "1m"}}`,
		},
		equivalent: [][2]string{
			{`{"expires_at": "2099-12-31T23:59:59+01:00"}`, `{"expires_at": "2099-12-31T22:59:59Z"}`},
		},
		replacements: []string{`{"name": "walked2"}`},
		configOnly:   []string{"secret_wo", "hash"},
		prepare: func(t *testing.T, c *cluster, _ string) {
			for _, name := range []string{"looks", "walks"} {
				role := &api.Role{
					Meta: api.Meta{Name: name},
					Spec: api.RoleSpec{
						Rules: map[string]api.Rule{"read": {Kinds: []string{"nodes"}, Verbs: []string{"read"}}},
					},
				}
				if _, err := client.Of(c.Client(), api.Roles).Create(t.Context(), role); err != nil {
					t.Fatal(err)
				}
			}
		},
	},
	"Volume": {
		kind:    api.Volumes.Info(),
		prepare: prepareNamespace,
		base:    `{"name": "data", "size": "64Mi", "deletion_protection": false}`,
		changes: []string{
			`{"before_copy": ["sync"], "backup": ` + backupAttributes + `}`,
			`{"backup": ` + backupAttributes + `, "share": {"with": ["staging", "pr-*"], "anonymize": {"image": "check:1",
				"command": ["true"], "user": "999", "memory": "64Mi", "pull_secret": "registry", "deadline": "1m"}}}`,
			`{"backup": ` + backupAttributes + `, "share": {"with": ["staging"], "all_data": true}}`,
			`{"from": {"backup_of": "other", "at": "latest"}}`,
			`{"from": {"repository": "s3:https://s3.test/backups/default/data", "secret": {"namespace": "own-namespace", "name": "backup"}}}`,
			`{"deletion_protection": true}`,
			`{"writers": "node"}`,
			`{"writers": "cluster", "driver": {"name": "ebs", "parameters": {"a": "b"}, "secret": "db", "mount_flags": ["noatime"], "handle": "vol-1"}}`,
			`{"labels": {"team": "shop"}}`,
			`{"adopt": true}`,
			`{"timeouts": {"create": "1m", "update": "1m", "delete": "1m"}}`,
		},
		irreversible: []string{`{"node": "w1"}`, `{"node": "w1", "size": "128Mi"}`},
		replacements: []string{`{"name": "data2"}`, `{"namespace": "default"}`},
	},
}
