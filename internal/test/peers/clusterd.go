//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

const clusterdNamespace = "/v1/namespaces/default/"

// clusterdCluster is clusterd with its default settings.
type clusterdCluster struct {
	*lab

	api *apiClient
}

func (c *clusterdCluster) apiAddress() string { return c.server().address() + ":7443" }
func (c *clusterdCluster) caFile() string     { return c.path("server/ca.crt") }

func (c *clusterdCluster) startServer(ctx context.Context) error {
	err := c.server().start(filepath.Join(c.bin, "clusterd"), "server",
		"--data-dir", c.path("server"),
		"--advertise", c.server().address(),
		"--pods", "10.128.0.0/9", // room for the simulated nodes
		"--services", "10.96.0.0/16")
	if err != nil {
		return err
	}

	return retry(ctx, "the server answers", func() error {
		token, err := os.ReadFile(c.path("server/admin.token"))
		if err != nil {
			return err
		}

		c.api, err = newAPIClient("https://"+c.apiAddress(), c.caFile(), strings.TrimSpace(string(token)))
		if err != nil {
			return err
		}

		return c.api.call(ctx, http.MethodGet, clusterdNamespace+"apps", nil)
	})
}

// awaitAdmission returns at once. Only Kubernetes refuses pods for a while after its API answers.
func (c *clusterdCluster) awaitAdmission(context.Context) error { return nil }

func (c *clusterdCluster) startNode(ctx context.Context, m *machine) error {
	return c.join(ctx, m, "run", "--writable-layers-size", "1Gi")
}

// simulateNodes runs the nodes on a machine of their own, so that they do not count for the server.
// With --idle they run no pods, so that only the control plane is measured.
func (c *clusterdCluster) simulateNodes(ctx context.Context, n int) error {
	m := c.nodes()[0]
	return c.join(ctx, m, "hollow", "--nodes", fmt.Sprint(n), "--idle", "--address", m.address())
}

// runWatchingNodes starts simulated nodes that watch what real ones do. It need not wait for ctx to stop them, because
// they end with their machine.
func (c *clusterdCluster) runWatchingNodes(ctx context.Context, n int) error {
	m := c.nodes()[0]
	return c.join(ctx, m, "hollow", "--nodes", fmt.Sprint(n), "--address", m.address())
}

// join starts nodeagent with a new join token.
func (c *clusterdCluster) join(ctx context.Context, m *machine, args ...string) error {
	ca, err := os.ReadFile(c.caFile())
	if err != nil {
		return err
	}

	pin, err := pki.ReadPin(ca)
	if err != nil {
		return err
	}

	token := pki.NewJoinToken(pin)
	file := filepath.Join(m.Dir, "join-token")

	err = errors.Join(
		c.put(ctx, "/v1/tokens/", token.ID, api.TokenSpec{Role: api.RoleNode, Hash: token.Hash()}),
		os.WriteFile(file, []byte(token.Reveal()), 0o600),
	)
	if err != nil {
		return err
	}

	return m.start(filepath.Join(c.bin, "nodeagent"), append(args, "--server", c.apiAddress(), "--token-file", file)...)
}

func (c *clusterdCluster) loadImages(ctx context.Context) error {
	args := append([]string{"image", "load", "-A"}, c.listImageArchives()...)

	cmd := exec.CommandContext(ctx, filepath.Join(c.bin, "clusterd"), args...)
	cmd.Env = []string{
		"HOME=" + c.dir,
		"CLUSTERD_ADDR=" + c.api.url,
		"CLUSTERD_TOKEN=" + c.api.token,
		"CLUSTERD_CACERT=" + c.caFile(),
	}

	_, err := runCommand(cmd)

	return err
}

// clusterdObject has the fields of nodes, pods and apps that a view needs.
type clusterdObject struct {
	Meta struct {
		Name       string
		Generation int64
	}
	Spec struct {
		Image    string
		Node     string
		Replicas int
	}
	Status struct {
		ObservedGeneration int64 `json:"observed_generation"`
		Ready              any   // a boolean for a pod, but a count for an app
		Health             struct{ Verdict api.Verdict }
		Rollout            struct{ Phase api.RolloutPhase }
	}
}

func (o clusterdObject) isReadyNode() bool { return o.Status.Health.Verdict == api.VerdictReady }

func (o clusterdObject) toPod() pod {
	image, _, _ := strings.Cut(o.Spec.Image, "@") // without the digest

	return pod{image: image, node: o.Spec.Node, isReady: o.Status.Ready == true}
}

func (o clusterdObject) toRollout() rollout {
	isCurrent := o.Status.ObservedGeneration == o.Meta.Generation

	return rollout{
		image:      o.Spec.Image,
		replicas:   o.Spec.Replicas,
		isComplete: isCurrent && o.Status.Rollout.Phase == api.RolloutComplete,
	}
}

func (o clusterdObject) name() string { return o.Meta.Name }

func (c *clusterdCluster) watchers(v *view) []func(context.Context) {
	return []func(context.Context){
		newWatcher(c.api, "/v1/nodes", &v.nodes, clusterdObject.isReadyNode),
		newWatcher(c.api, clusterdNamespace+"pods", &v.pods, clusterdObject.toPod),
		newWatcher(c.api, clusterdNamespace+"apps", &v.rollouts, clusterdObject.toRollout),
	}
}

func (c *clusterdCluster) put(ctx context.Context, collection, name string, spec any) error {
	return c.api.call(ctx, http.MethodPut, collection+name, object{"meta": object{"name": name}, "spec": spec})
}

func newAppSpec(a app) object {
	spec := object{
		"image":    a.image,
		"replicas": a.replicas,
		"cpu":      appCPU,
		"memory":   appMemory,
		"ports":    object{"http": "80"},
		"health":   object{"http": healthPath},
	}
	if a.healthyFor != "" {
		spec["update"] = object{"healthy_for": a.healthyFor}
	}

	if a.startDelay > 0 {
		spec["command"] = a.listCommand()
	}

	return spec
}

func newServiceSpec(app string) object {
	return object{"app": app, "ports": object{"http": object{"port": 80, "node_port": nodePort}}}
}

func (c *clusterdCluster) putApp(ctx context.Context, a app) error {
	return c.put(ctx, clusterdNamespace+"apps/", a.name, newAppSpec(a))
}

func (c *clusterdCluster) putService(ctx context.Context) error {
	return c.put(ctx, clusterdNamespace+"services/", appName, newServiceSpec(appName))
}

func (c *clusterdCluster) putInternalService(ctx context.Context, app string) error {
	spec := object{"app": app, "ports": object{"http": object{"port": 80}}}
	return c.put(ctx, clusterdNamespace+"services/", app, spec)
}

func (c *clusterdCluster) deleteWeb(ctx context.Context) error {
	return errors.Join(
		c.api.call(ctx, http.MethodDelete, clusterdNamespace+"services/"+appName, nil),
		c.api.call(ctx, http.MethodDelete, clusterdNamespace+"apps/"+appName, nil),
	)
}

// putConfig need not know whether the config is new, because PUT both creates and updates.
func (c *clusterdCluster) putConfig(ctx context.Context, name, value string, _ bool) error {
	return c.put(ctx, clusterdNamespace+"configs/", name, object{"data": object{"value": value}})
}

func (c *clusterdCluster) declare(a app) (source string, configuration object) {
	web := newAppSpec(a)
	web["name"] = a.name

	service := newServiceSpec("${clusterd_app.web.name}")
	service["name"] = a.name

	return "clusterd/clusterd", object{
		"provider": object{"clusterd": object{"address": c.api.url, "token": c.api.token, "ca_file": c.caFile()}},
		"resource": object{
			"clusterd_app":     object{"web": web},
			"clusterd_service": object{"web": service},
		},
	}
}
