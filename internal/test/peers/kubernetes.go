//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// kubeletSysctls are the settings of the whole kernel that a kubelet changes.
var kubeletSysctls = map[string]string{
	"vm/overcommit_memory":      "1",
	"vm/panic_on_oom":           "0",
	"kernel/panic":              "10",
	"kernel/panic_on_oops":      "1",
	"kernel/keys/root_maxkeys":  "1000000",
	"kernel/keys/root_maxbytes": "25000000",
}

// tunedFlags are the flags that the programs of a tuned Kubernetes have in addition.
var tunedFlags = map[string][]string{
	"kube-controller-manager": {
		"--kube-api-qps=5000", "--kube-api-burst=5000", "--node-monitor-period=1s", "--node-monitor-grace-period=5s",
	},
	"kube-scheduler": {"--kube-api-qps=5000", "--kube-api-burst=5000"},
	"kube-proxy":     {"--iptables-min-sync-period=0s"},
}

// kubernetesCluster is Kubernetes with kube-proxy and the bridge plugin, and without add-ons.
type kubernetesCluster struct {
	*lab

	isTuned           bool
	hasSimulatedNodes bool
	api               *apiClient
}

func (c *kubernetesCluster) url() string { return "https://" + c.server().address() + ":6443" }

func (c *kubernetesCluster) start(m *machine, program string, args ...string) error {
	if c.isTuned {
		args = append(args, tunedFlags[program]...)
	}

	return m.start(filepath.Join(c.kubernetes, program), args...)
}

func (c *kubernetesCluster) startServer(ctx context.Context) error {
	if err := c.createCredentials(); err != nil {
		return err
	}

	cert, key, ca := pki.FilePaths(c.path("pki"))

	err := errors.Join(
		c.start(c.server(), "etcd", "--data-dir=/var/lib/etcd"),
		c.start(c.server(), "kube-apiserver",
			"--etcd-servers=http://127.0.0.1:2379",
			"--advertise-address="+c.server().address(),
			"--service-cluster-ip-range=10.96.0.0/16",
			"--tls-cert-file="+cert,
			"--tls-private-key-file="+key,
			"--token-auth-file="+c.path("tokens.csv"),
			"--authorization-mode=Node,RBAC",
			"--enable-admission-plugins=NodeRestriction",
			"--service-account-issuer=https://kubernetes.default.svc",
			"--service-account-key-file="+key,
			"--service-account-signing-key-file="+key),
	)
	if err != nil {
		return err
	}

	if err := c.awaitPath(ctx, "/readyz"); err != nil {
		return err
	}

	controllers := "*"
	if c.hasSimulatedNodes {
		controllers += ",-node-lifecycle-controller" // they send no heartbeats
	}

	return errors.Join(
		c.start(c.server(), "kube-scheduler", "--kubeconfig="+c.path("scheduler.conf")),
		c.start(c.server(), "kube-controller-manager",
			"--kubeconfig="+c.path("controller-manager.conf"),
			"--controllers="+controllers,
			"--use-service-account-credentials",
			"--root-ca-file="+ca,
			"--service-account-private-key-file="+key,
			"--flex-volume-plugin-dir=/var/lib/volume-plugins"),
	)
}

// awaitAdmission waits for the default service account. Without it, the API server refuses pods.
func (c *kubernetesCluster) awaitAdmission(ctx context.Context) error {
	return c.awaitPath(ctx, kubernetesNamespace+"serviceaccounts/default")
}

func (c *kubernetesCluster) awaitPath(ctx context.Context, path string) error {
	return retry(ctx, path+" answers", func() error { return c.api.call(ctx, http.MethodGet, path, nil) })
}

// createCredentials writes the certificate of the API server, and a token and a kubeconfig for each client.
func (c *kubernetesCluster) createCredentials() error {
	ca, err := pki.NewCA("kubernetes")
	if err != nil {
		return err
	}

	identity, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "kubernetes"}, c.server().address())
	if err != nil {
		return err
	}

	if err := identity.Save(c.path("pki")); err != nil {
		return err
	}

	type user struct{ name, group, token string }

	users := map[string]user{"admin": {"admin", "system:masters", rand.Text()}}
	for _, component := range []string{"controller-manager", "scheduler", "proxy"} {
		users[component] = user{"system:kube-" + component, "components", rand.Text()}
	}

	for _, m := range c.nodes() {
		users[m.Hostname] = user{"system:node:" + m.Hostname, "system:nodes", rand.Text()}
	}

	_, _, caFile := pki.FilePaths(c.path("pki"))

	var tokens []byte
	for file, u := range users {
		tokens = fmt.Appendf(tokens, "%s,%s,%s,%s\n", u.token, u.name, file, u.group)

		if err := c.writeJSON(file+".conf", newKubeconfig(c.url(), caFile, u.token)); err != nil {
			return err
		}
	}

	if c.api, err = newAPIClient(c.url(), caFile, users["admin"].token); err != nil {
		return err
	}

	return os.WriteFile(c.path("tokens.csv"), tokens, 0o600)
}

func newKubeconfig(url, caFile, token string) object {
	return object{
		"apiVersion":      "v1",
		"kind":            "Config",
		"current-context": "peers",
		"contexts":        []object{{"name": "peers", "context": object{"cluster": "peers", "user": "peers"}}},
		"clusters": []object{
			{"name": "peers", "cluster": object{"server": url, "certificate-authority": caFile}},
		},
		"users": []object{{"name": "peers", "user": object{"token": token}}},
	}
}

func (c *kubernetesCluster) startNode(ctx context.Context, m *machine) error {
	if err := c.configurePodNetwork(m); err != nil {
		return err
	}

	if err := c.startContainerd(ctx, m); err != nil {
		return err
	}

	// Directories such as that of volume plugins are moved to /var/lib, of which each test machine has its own.
	settings := object{
		"apiVersion":                  "kubelet.config.k8s.io/v1beta1",
		"kind":                        "KubeletConfiguration",
		"containerRuntimeEndpoint":    "unix://" + containerdSocket,
		"volumePluginDir":             "/var/lib/volume-plugins",
		"resolvConf":                  os.DevNull, // this machine's file may be a link to /run
		"failSwapOn":                  false,
		"failCgroupV1":                false,
		"evictionHard":                object{"memory.available": "100Mi"}, // not for the disk, which is shared
		"imageGCHighThresholdPercent": 100,
	}
	if c.isTuned {
		// A kubelet renews its lease after a quarter of this time, well within the grace period in tunedFlags.
		settings["nodeLeaseDurationSeconds"] = 4
		settings["kubeAPIQPS"] = 500
		settings["kubeAPIBurst"] = 500
	}

	file := m.Hostname + "/kubelet.json"
	if err := c.writeJSON(file, settings); err != nil {
		return err
	}

	return errors.Join(
		c.start(m, "kubelet",
			"--config="+c.path(file),
			"--kubeconfig="+c.path(m.Hostname+".conf"),
			"--node-ip="+m.address()),
		c.start(m, "kube-proxy",
			"--kubeconfig="+c.path("proxy.conf"),
			"--cluster-cidr=10.244.0.0/16",
			"--conntrack-max-per-core=0"), // any other value changes the whole kernel
	)
}

// configurePodNetwork gives a node a bridge for its pods, and routes to the pods of the other nodes.
func (c *kubernetesCluster) configurePodNetwork(m *machine) error {
	for _, other := range c.nodes() {
		if other == m {
			continue
		}

		if err := m.addRoute(newPodSubnet(other), other); err != nil {
			return err
		}
	}

	if err := os.Mkdir(filepath.Join(m.Dir, "cni"), 0o755); err != nil {
		return err
	}

	return c.writeJSON(m.Hostname+"/cni/10-pods.conflist", object{
		"cniVersion": "1.0.0",
		"name":       "pods",
		"plugins": []object{
			{
				"type":             "bridge",
				"isDefaultGateway": true,
				"hairpinMode":      true,
				"ipam": object{
					"type":    "host-local",
					"dataDir": "/run/ipam",
					"subnet":  newPodSubnet(m).String(),
				},
			},
		},
	})
}

func newPodSubnet(m *machine) *net.IPNet {
	return &net.IPNet{IP: net.IPv4(10, 244, byte(m.number), 0), Mask: net.CIDRMask(24, 32)}
}

func (c *kubernetesCluster) simulateNodes(ctx context.Context, n int) error {
	size := object{"cpu": "8", "memory": "16Gi", "pods": "250"} // like those of clusterd

	for i := range n {
		name := formatNodeName(i)
		node := object{
			"metadata": object{"name": name, "labels": object{"kubernetes.io/hostname": name}},
			"status": object{
				"capacity":    size,
				"allocatable": size,
				"conditions":  []object{{"type": "Ready", "status": "True"}},
			},
		}

		err := errors.Join(
			c.api.call(ctx, http.MethodPost, "/api/v1/nodes", node),
			c.api.call(ctx, http.MethodPut, "/api/v1/nodes/"+name, node), // removes the taint of a new node
		)
		if err != nil {
			return err
		}
	}

	return nil
}

func (c *kubernetesCluster) loadImages(ctx context.Context) error {
	pause, err := c.buildPauseImage(ctx)
	if err != nil {
		return fmt.Errorf("build the pause image: %w", err)
	}

	for _, m := range c.nodes() {
		if err := importImages(ctx, m, "k8s.io", append(c.listImageArchives(), pause)); err != nil {
			return err
		}
	}

	return nil
}
