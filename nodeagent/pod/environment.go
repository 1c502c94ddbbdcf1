package pod

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// describePod returns the environment variables with which a container learns what it is part of, and where
// it runs.
func describePod(p *api.Pod, podIP, nodeIP string) map[string]string {
	env := map[string]string{
		"CLUSTERD_POD_NAME":      p.Meta.Name,
		"CLUSTERD_POD_NAMESPACE": p.Meta.Namespace,
		"CLUSTERD_POD_IP":        podIP,
		"CLUSTERD_NODE_NAME":     p.Spec.Node,
		"CLUSTERD_NODE_IP":       nodeIP,
	}

	switch of := api.WorkloadOf(p); of.Kind {
	case api.Apps.Name:
		env["CLUSTERD_APP_NAME"] = of.Name
	case api.Jobs.Name:
		env["CLUSTERD_JOB_NAME"] = of.Name
	}

	// Only pods of stateful apps have an ordinal. Of two pods with the same one, the newer has the larger epoch.
	if n := p.Spec.Ordinal; n != nil {
		env["CLUSTERD_ORDINAL"] = strconv.Itoa(*n)
		env["CLUSTERD_EPOCH"] = strconv.FormatInt(p.Spec.Epoch, 10)
	}

	return env
}

// environment has the variables of a container, and expands references to them.
type environment struct {
	values map[string]string
	// image has the variables of the image. The runtime sets them, so that only references need their values.
	image map[string]string
	// declared has the variables of the spec whose values can have references that are not expanded yet.
	declared map[string]string
	// inserted is how many bytes references have been replaced by.
	inserted int
}

// maxInserted is the most that references of one container may insert, in bytes. Values that refer to others several
// times grow exponentially, and would take the memory of the node. Linux starts no program with more by default.
const maxInserted = 2 << 20

// newEnvironment returns the variables of a container. The spec overrides the variables that describe the pod.
// contents has the values of configs and secrets, in which nothing is expanded. image has the variables of the image as
// NAME=value.
func newEnvironment(image []string, pod, declared, contents map[string]string) *environment {
	e := &environment{values: maps.Clone(pod), declared: maps.Clone(declared), image: map[string]string{}}
	for _, variable := range image {
		name, value, _ := strings.Cut(variable, "=")
		e.image[name] = value
	}

	maps.Copy(e.values, contents)

	for _, name := range slices.Sorted(maps.Keys(declared)) {
		e.lookup(name)
	}

	return e
}

// lookup returns the value of a variable. While the value of a declared variable is expanded, references to it get
// the value that it would have without the declaration, if any.
func (e *environment) lookup(name string) (value string, ok bool) {
	if text, ok := e.declared[name]; ok {
		// Deleting it first ends the recursion of variables that refer to themselves, or to each other.
		delete(e.declared, name)
		e.values[name] = e.expand(text)
	}

	value, ok = e.values[name]
	if !ok {
		value, ok = e.image[name]
	}

	return value, ok
}

// reference is $(NAME), or $$(NAME), which stands for the text $(NAME).
var reference = regexp.MustCompile(`\$?\$\(` + api.VariableName + `\)`)

// expand replaces $(NAME) by the value of the variable, as Kubernetes does. References to unknown variables stay, and
// so does any other dollar sign. After maxInserted, all references stay, and check returns an error.
func (e *environment) expand(text string) string {
	return reference.ReplaceAllStringFunc(text, func(match string) string {
		if match[1] == '$' {
			return match[1:]
		}

		// The count stops at the first value beyond the limit. That value is counted for check, but not inserted.
		value, ok := e.lookup(match[2 : len(match)-1])
		if !ok || e.inserted > maxInserted {
			return match
		}

		e.inserted += len(value)
		if e.inserted > maxInserted {
			return match
		}

		return value
	})
}

// check returns an error if references would insert more than maxInserted, or than the spare bytes of the pod's
// budget: the runtime stores the result on disk.
func (e *environment) check(spare int) error {
	limit := min(spare, maxInserted)
	if e.inserted <= limit {
		return nil
	}

	return fmt.Errorf("%w: references such as $(NAME) in env, command and args insert at least %d bytes, but the "+
		"container has room for %d: remove some of them, or some files", errInvalidReference, e.inserted, limit)
}

// checkSizes returns an error that names the variable, if Linux would not start the container with these. Only the node
// knows the exact size of a secret's value, and what references have inserted.
func (e *environment) checkSizes(spec api.Container) error {
	sizes := make(map[string]int, len(e.values))
	for name, value := range e.values {
		sizes[name] = len(value)
	}

	if large := spec.CheckVariables(sizes); large != nil {
		return &runtime.SettingError{Field: large.Field, Message: large.Message}
	}

	return nil
}

func (e *environment) expandAll(texts []string) []string {
	expanded := make([]string, len(texts))
	for i, text := range texts {
		expanded[i] = e.expand(text)
	}

	return expanded
}

// list returns the variables as NAME=value, sorted by name.
func (e *environment) list() []string {
	list := make([]string, 0, len(e.values))
	for _, name := range slices.Sorted(maps.Keys(e.values)) {
		list = append(list, name+"="+e.values[name])
	}

	return list
}

// listSecretValues returns the values of a container's variables from secrets. contents has them by variable.
func listSecretValues(spec api.Container, contents map[string]string) (values []string) {
	for _, name := range slices.Sorted(maps.Keys(spec.Secrets)) {
		if contents[name] != "" {
			values = append(values, contents[name])
		}
	}

	return values
}
