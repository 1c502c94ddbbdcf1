package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// whyCommand returns the command that explains an object.
func whyCommand(ref api.Ref) string {
	return inNamespace("clusterd why "+strings.ToLower(ref.Kind)+"/"+ref.Name, ref.Namespace)
}

// inNamespace adds the namespace to a command if it is not the default one.
func inNamespace(command, namespace string) string {
	if namespace != api.DefaultNamespace {
		command += " -n " + namespace
	}

	return command
}

// CountPods returns "1 pod" or "2 pods".
func CountPods(n int) string {
	if n == 1 {
		return "1 pod"
	}

	return fmt.Sprintf("%d pods", n)
}

// joinLines returns the texts that are not empty, each on its own line.
func joinLines(texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(text string) bool { return text == "" }), "\n")
}

// joinFirst returns the first n names and counts the others, as in "w1, w2 and 3 more".
func joinFirst(names []string, n int) string {
	if len(names) <= n {
		return strings.Join(names, ", ")
	}

	return fmt.Sprintf("%s and %d more", strings.Join(names[:n], ", "), len(names)-n)
}
