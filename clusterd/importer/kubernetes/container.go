package kubernetes

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// role is what a container becomes in its pod.
type role int

const (
	roleMain    role = iota
	roleInit         // it ends, so it has neither ports nor checks
	roleSidecar      // an init container with restartPolicy Always, for whose start the main container waits
	rolePeer         // a further container of an app: a sidecar for which the main container must not wait
)

func (c *converter) convertContainer(w *workload, n *node, r role) api.Container {
	// Fields that are never read are reported as not converted. skipKeys and Use prevent that.
	c.skipKeys(n, "terminationMessagePath", "terminationMessagePolicy")
	require(n, "name").Use()

	container := api.Container{
		Image: require(n, "image").Text(),
		ContainerSettings: api.ContainerSettings{
			WorkingDir: n.Get("workingDir").Text(),
			Security:   c.convertSecurity(w.pod.Get("spec", "securityContext"), n.Get("securityContext")),
		},
	}

	if _, err := api.ParseImage(container.Image); err != nil {
		n.Get("image").Fail("must be an image reference: use [registry/]name[:tag][@sha256:digest]")
	}

	// clusterd accepts only an absolute working_dir.
	if container.WorkingDir != "" {
		container.WorkingDir = path.Join("/", container.WorkingDir)
	}

	// Findings about secrets in the command line point to this position. The field "args" covers command too.
	if words := cmp.Or(n.Get("args"), n.Get("command")); words != nil {
		c.result.Locate(w.ref, "args", words.Position)
	}

	// The environment comes first, because convertWords looks up the variables that $(NAME) refers to.
	c.convertEnvironment(w, n, &container)
	container.Command = convertWords(n.Get("command"), &container)
	container.Args = convertWords(n.Get("args"), &container)
	w.texts = slices.Concat(w.texts, container.Command, container.Args)

	c.convertResources(n, &container)
	c.convertMounts(w, n, &container)

	// Kubernetes also leaves out the aliases for a container that mounts a file of its own there.
	_, hasHostsFile := container.Files[importer.HostsFile]
	_, hasHostsMount := container.Mounts[importer.HostsFile]

	if lines := formatHostAliases(w.pod.Get("spec")); lines != "" && !hasHostsFile && !hasHostsMount {
		importer.Put(&container.Files, importer.HostsFile, api.File{Content: lines})
	}

	if r == roleInit {
		return container
	}

	if w.app() != nil {
		c.mountImageVolumes(w, n, &container)
	}

	container.Ports = convertPorts(w, n)
	container.Health = c.convertProbes(w, n, &container, r)

	return container
}

// convertResources sets what a container reserves and may use. As in Kubernetes, a limit is the default of a request.
func (c *converter) convertResources(n *node, container *api.Container) {
	// The API rejects less than 4Mi, because a container cannot start with it.
	const minMemory = 4 << 20

	requests := n.Get("resources", "requests")
	limits := api.Limits{
		CPU:    readCPU(n.Get("resources", "limits", "cpu")),
		Memory: readSize(n.Get("resources", "limits", "memory"), minMemory),
	}

	container.CPU = cmp.Or(readCPU(requests.Get("cpu")), limits.CPU)
	container.Memory = cmp.Or(readSize(requests.Get("memory"), minMemory), limits.Memory)

	switch {
	// Here a declared reservation is also the limit by default. In Kubernetes it limits nothing.
	case limits.Memory == "" && container.Memory != "":
		limits.Memory = api.UnlimitedMemory
	case limits.Memory.Bytes() == container.Memory.Bytes():
		limits.Memory = ""
	}

	container.Limits = omitZero(limits)
}

// convertPorts returns the ports of a container. Their names are unique in the pod.
func convertPorts(w *workload, n *node) (ports map[string]api.Port) {
	all := w.template.AllPorts()
	items := n.Get("ports").Items()

	for _, item := range items {
		number := readPortNumber(require(item, "containerPort"))
		name := item.Get("name").Text()
		port := api.Port(strconv.Itoa(number))

		switch readChoice(item.Get("protocol"), "TCP", "UDP", "SCTP") {
		case "UDP":
			port += "/udp"
		case "SCTP":
			item.Report("left out: use TCP or UDP")
			continue
		}

		// With hostNetwork, Kubernetes requires that hostPort equals containerPort, so nothing is lost.
		if w.pod.Get("spec", "hostNetwork").Bool() {
			item.Get("hostPort").Use()
		}

		// Services and probes may refer to a port by its name. As in Kubernetes, the first port with that name counts.
		if _, isTaken := w.ports[name]; !isTaken && name != "" {
			importer.Put(&w.ports, name, number)
		}

		// Kubernetes allows a pod to list a port several times. It is declared only once here.
		if !slices.Contains(slices.Collect(maps.Values(all)), port) {
			key := chooseKey(all, cmp.Or(name, namePort(number, port.Protocol(), len(items))))
			all[key] = port
			importer.Put(&ports, key, port)
		}
	}

	return ports
}

// namePort returns a name for one of count ports.
func namePort(number int, protocol string, count int) string {
	if count == 1 {
		return "main"
	}

	return fmt.Sprintf("%s-%d", protocol, number)
}

func readPortNumber(n *node) int {
	number := n.Int()
	if number < 1 || number > 65535 {
		n.Fail("must be a port from 1 to 65535")
	}

	return number
}

// findPort returns the number of a port of the pods that is given by name or number, or 0 for an unknown name.
func (w *workload) findPort(n *node) int {
	if text := n.Text(); strings.Trim(text, "0123456789") != "" {
		return w.ports[text]
	}

	return readPortNumber(n)
}

// formatPort returns the name of a port, or else its number.
func formatPort(ports map[string]api.Port, number int) string {
	for _, name := range importer.SortedKeys(ports) {
		if ports[name].Number() == number {
			return name
		}
	}

	return strconv.Itoa(number)
}
