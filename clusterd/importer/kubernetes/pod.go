package kubernetes

import (
	"cmp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (c *converter) convertPod(w *workload) {
	spec := require(w.pod, "spec")
	c.skipKeys(spec, "restartPolicy", "serviceAccount", "serviceAccountName", "os")
	c.findVolumes(w)

	if w.kind == kindStatefulSet {
		c.skipKeys(spec, "hostname", "subdomain") // Kubernetes overwrites both
	} else {
		w.template.Hostname = spec.Get("hostname").Text()
	}

	containers := require(spec, "containers").Items()
	if len(containers) == 0 {
		spec.Get("containers").Fail("must have a container")
		return
	}

	main := findMainContainer(w, containers)
	w.template.Container = c.convertContainer(w, main, roleMain)
	w.template.Stop = convertStop(spec, main)
	convertDevices(w, spec, main)

	c.convertOtherContainers(w, slices.DeleteFunc(slices.Clone(containers), func(n *node) bool { return n == main }))
	c.convertPodSecurity(w, spec)
	c.convertPull(w, spec)
	w.template.Placement = c.convertPlacement(w, spec)
	c.skipUnmounted(w)
	simplifyScratch(w.template)

	if len(w.absent) > 0 {
		c.result.Report(w.absent[0].Position, "left out the optional keys of %s that the input does not have, "+
			"%d in all: refer to them when you add them", w.name, len(w.absent))
	}
}

// findMainContainer returns the last container of a job. For an app, it returns the one that kubectl would choose:
// that of the annotation, or else the first.
func findMainContainer(w *workload, containers []*node) *node {
	wanted := w.pod.Get("metadata", "annotations", "kubectl.kubernetes.io/default-container").Text()
	isWanted := func(container *node) bool { return container.Get("name").Text() == wanted }

	if w.app() == nil {
		return containers[len(containers)-1]
	}

	return containers[max(0, slices.IndexFunc(containers, isWanted))]
}

// convertOtherContainers adds the init containers, and the ordinary containers other than the main one.
func (c *converter) convertOtherContainers(w *workload, ordinary []*node) {
	names := map[string]bool{api.MainContainer: true}
	hasSidecar := false

	add := func(n *node, r role) {
		name := chooseKey(names, n.Get("name").Text())
		names[name] = true
		container := c.convertContainer(w, n, r)

		if r != roleInit {
			importer.Put(&w.template.Sidecars, name, container)

			hasSidecar = hasSidecar || r == roleSidecar

			return
		}

		if hasSidecar {
			c.result.Report(n.Position, "runs before the sidecars start: check that it does not need them")
		}

		// The image of the main container is the default.
		if container.Image == w.template.Image {
			container.Image = ""
		}

		w.template.Init = append(w.template.Init, api.NewInit(name, container))
	}

	// The ordinary containers of an app come first, so that their ports keep their names.
	if w.app() != nil {
		for _, n := range ordinary {
			add(n, rolePeer)
		}
	}

	for _, n := range w.pod.Get("spec", "initContainers").Items() {
		if n.Get("restartPolicy").Text() == "Always" {
			add(n, roleSidecar)
		} else {
			add(n, roleInit)
		}
	}

	// A Job waits for all its containers. A sidecar would be killed when the main container ends, perhaps in the middle
	// of an upload, and the run would still succeed.
	if w.app() == nil {
		for _, n := range ordinary {
			add(n, roleInit)

			c.result.ReportRisk(importer.RiskData, n.Position, "the containers of the job run one after another, in "+
				"their order: if this one needs a later one, reorder init; if it is a helper that never ends, "+
				"move it to sidecars")
		}
	}
}

// formatHostAliases returns the lines that a pod adds to /etc/hosts.
func formatHostAliases(spec *node) string {
	var lines strings.Builder

	for _, alias := range spec.Get("hostAliases").Items() {
		words := append([]string{require(alias, "ip").Text()}, alias.Get("hostnames").Texts()...)
		lines.WriteString(strings.Join(words, " ") + "\n")
	}

	return lines.String()
}

func convertStop(spec, main *node) *api.Stop {
	const defaultGracePeriod = 30 // seconds, in Kubernetes

	seconds := readBounded(spec.Get("terminationGracePeriodSeconds"), defaultGracePeriod, 0, hour)
	lifecycle := main.Get("lifecycle")
	lifecycle.Get("preStop", "sleep").Report("left out: a pod gets the signal after its requests have ended; " +
		"nothing to do")

	return &api.Stop{
		Signal:      lifecycle.Get("stopSignal").Text(),
		PreStop:     lifecycle.Get("preStop", "exec", "command").Texts(),
		GracePeriod: cmp.Or(formatSeconds(seconds), "0s"), // an empty duration would mean the default
	}
}

// convertPull sets how the images are pulled. A pod has one policy, and one secret.
func (c *converter) convertPull(w *workload, spec *node) {
	var policies []string
	for _, container := range slices.Concat(spec.Get("containers").Items(), spec.Get("initContainers").Items()) {
		policies = append(policies, readChoice(container.Get("imagePullPolicy"), "IfNotPresent", "Always", "Never"))
	}

	// Always is safe for the other containers, but Never would keep them from starting, so all must agree on it.
	switch {
	case slices.Contains(policies, "Always"):
		w.template.Pull = api.PullAlways
	case slices.Equal(slices.Compact(policies), []string{"Never"}):
		w.template.Pull = api.PullNever
	}

	if slices.Contains(policies, "Never") && w.template.Pull != api.PullNever {
		c.result.Report(spec.Position, "imagePullPolicy Never is left out, because a pod has one policy: "+
			`to pull none of its images, set pull = "never"`)
	}

	secrets := spec.Get("imagePullSecrets").Items()

	// As in Kubernetes, a pod without pull secrets gets those of its service account.
	account := c.byID[id{kindAccount, w.namespace, cmp.Or(spec.Get("serviceAccountName").Text(), "default")}]
	if len(secrets) == 0 && account != nil {
		secrets = account.root.Get("imagePullSecrets").Items()
	}

	for i, secret := range secrets {
		if i > 0 {
			secret.Report("left out: pods have one pull_secret; put another into the defaults of the namespace")
		} else if secret.Get("name").Text() != "" {
			w.template.PullSecret = c.findContent(w, kindSecret, secret).name

			secret.Get("name").Report("the cluster finds no digests until this secret exists: " +
				"if the input does not have it, add it with the keys registry, username and password")
		}
	}
}
