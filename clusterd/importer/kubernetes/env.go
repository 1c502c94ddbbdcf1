package kubernetes

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var variableName = regexp.MustCompile(`^` + api.VariableName + `$`)

// convertEnvironment sets the variables of a container. As in Kubernetes, the last one of a name wins.
func (c *converter) convertEnvironment(w *workload, n *node, container *api.Container) {
	for _, source := range n.Get("envFrom").Items() {
		kind, reference := findReference(source, "configMapRef", "secretRef")
		if reference == nil {
			continue
		}

		prefix := source.Get("prefix").Text()

		from := c.findContent(w, kind, reference)
		for _, key := range from.listKeys(w, reference) {
			from.setVariable(w, container, prefix+key, key, reference)
		}
	}

	for _, variable := range n.Get("env").Items() {
		name := require(variable, "name").Text()
		isReplacement := hasVariable(container, name)
		c.convertVariable(w, n, variable, container)

		if isReplacement && isReferenced(container, name) {
			c.result.Report(variable.Position, "replaces an earlier variable, so references no longer get "+
				"the earlier value: rename one of them")
		}
	}
}

// findReference returns the one of two keys that is set, and the kind that it refers to.
func findReference(n *node, configKey, secretKey string) (kind string, reference *node) {
	if reference := n.Get(configKey); reference.IsSet() {
		return kindConfigMap, reference
	}

	if reference := n.Get(secretKey); reference.IsSet() {
		return kindSecret, reference
	}

	return "", nil
}

// fieldVariables are the variables with the values of the downward API.
var fieldVariables = map[string]string{
	"metadata.name":      "CLUSTERD_POD_NAME",
	"metadata.namespace": "CLUSTERD_POD_NAMESPACE",
	"spec.nodeName":      "CLUSTERD_NODE_NAME",
	"status.hostIP":      "CLUSTERD_NODE_IP",
	"status.hostIPs":     "CLUSTERD_NODE_IP",
	"status.podIP":       "CLUSTERD_POD_IP",
	"status.podIPs":      "CLUSTERD_POD_IP",

	"metadata.labels['apps.kubernetes.io/pod-index']":                  "CLUSTERD_ORDINAL",
	"metadata.annotations['batch.kubernetes.io/job-completion-index']": api.IndexEnv,
}

// memberNameFields are NAME-ORDINAL in a StatefulSet. Here the name of a pod changes with each replacement.
var memberNameFields = []string{"metadata.name", "metadata.labels['statefulset.kubernetes.io/pod-name']"}

// convertVariable converts one entry of env. Use marks a part of the input as handled, so that it is not reported as
// left out. Literal values also go into w.texts, which is later searched for the host names of services.
func (c *converter) convertVariable(w *workload, parent, variable *node, container *api.Container) {
	name := require(variable, "name").Text()
	from := variable.Get("valueFrom")
	kind, reference := findReference(from, "configMapKeyRef", "secretKeyRef")
	field := from.Get("fieldRef", "fieldPath").Text()
	amount := formatResourceField(w, parent, from.Get("resourceFieldRef"))

	switch {
	case !variableName.MatchString(name):
		variable.Report("left out: the name of a variable can have letters, digits, _, . and -; rename it")
	case reference != nil:
		c.findContent(w, kind, reference).setVariable(w, container, name, require(reference, "key").Text(), reference)
	case w.kind == kindStatefulSet && slices.Contains(memberNameFields, field):
		from.Use()
		setVariable(container, name, "$(CLUSTERD_APP_NAME)-$(CLUSTERD_ORDINAL)")
	case fieldVariables[field] != "":
		from.Use()
		setVariable(container, name, "$("+fieldVariables[field]+")")
	case amount != "":
		from.Report("is written as a number: change it together with cpu, memory and limits")
		setVariable(container, name, amount)
	case from.IsSet():
		from.Report("left out: no variable has this value; set it in env")
	default:
		value := convertReferences(variable.Get("value"), container)
		w.texts = append(w.texts, value)

		setVariable(container, name, value)
		c.result.Locate(w.ref, "env."+name, variable.Position)
	}
}

// formatResourceField returns the value of a resourceFieldRef in a container. It is empty for resources other than CPU
// and memory, and for a missing limit, which stands for the size of the node.
func formatResourceField(w *workload, container, reference *node) string {
	section, resource, _ := strings.Cut(reference.Get("resource").Text(), ".")
	if resource != "cpu" && resource != "memory" {
		return ""
	}

	if name := reference.Get("containerName").Text(); name != "" {
		all := slices.Concat(w.pod.Get("spec", "containers").Items(), w.pod.Get("spec", "initContainers").Items())

		i := slices.IndexFunc(all, func(n *node) bool { return n.Get("name").Text() == name })
		if i < 0 {
			reference.Get("containerName").Fail("must name a container of the pod")
			return ""
		}

		container = all[i]
	}

	amount := readQuantity(container.Get("resources", "limits", resource))
	if request := container.Get("resources", "requests", resource); section == "requests" && request.IsSet() {
		amount = readQuantity(request)
	}

	if amount == 0 && section != "requests" {
		return ""
	}

	// Kubernetes divides whole millicores, and rounds up. In cores, 1.1 / 0.001 would be above 1100.
	divisor := cmp.Or(readQuantity(reference.Get("divisor")), 1)
	if resource == "cpu" {
		amount = math.Round(amount * 1000)
		divisor = max(1, math.Round(divisor*1000))
	}

	return strconv.FormatFloat(math.Ceil(amount/divisor), 'f', 0, 64)
}

func hasVariable(container *api.Container, name string) bool {
	_, isInEnv := container.Env[name]
	return isInEnv || container.Configs[name] != "" || container.Secrets[name] != ""
}

// isReferenced reports whether a variable of the container has $(NAME) in its value.
func isReferenced(container *api.Container, name string) bool {
	for _, value := range container.Env {
		if strings.Contains(value, "$("+name+")") {
			return true
		}
	}

	return false
}

func setVariable(container *api.Container, name, value string) {
	unsetVariable(container, name)
	importer.Put(&container.Env, name, value)
}

func unsetVariable(container *api.Container, name string) {
	delete(container.Env, name)
	delete(container.Configs, name)
	delete(container.Secrets, name)
}

// setVariable gives a container a variable with the value of a key.
func (s content) setVariable(w *workload, container *api.Container, name, key string, at *node) {
	if !variableName.MatchString(name) || slices.Contains(s.binaryKeys, key) {
		at.Report("key %s is left out: a variable needs a valid name, and text; mount it as a file", key)
		return
	}

	// The reference is empty if the key is missing, which useKey has recorded for the report.
	reference := s.useKey(w, key, at)
	if reference == "" {
		return
	}

	unsetVariable(container, name)

	if s.kind == kindSecret {
		importer.Put(&container.Secrets, name, reference)
	} else {
		importer.Put(&container.Configs, name, reference)
	}
}
