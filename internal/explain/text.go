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

// joinLines returns the texts that are not empty, each on its own line.
func joinLines(texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(text string) bool { return text == "" }), "\n")
}

// joinSentences returns the texts that are not empty, with a full stop after each but the last, which may end with a
// command.
func joinSentences(texts ...string) (joined string) {
	for _, text := range texts {
		if joined != "" && text != "" {
			joined = strings.TrimSuffix(joined, ".") + ". "
		}

		joined += text
	}

	return joined
}

// nameObject returns a name such as "app web".
func nameObject(ref api.Ref) string { return strings.ToLower(ref.Kind) + " " + ref.Name }

// act returns an operation on an object, for advise.
func act(operation string, object api.Ref, args ...string) api.Action {
	return api.Action{Operation: operation, Object: object, Args: args}
}

// advise formats a way out. Each api.Action among args is printed as its command, and kept as data.
func advise(format string, args ...any) api.Advice {
	advice := api.Advice{Fix: fmt.Sprintf(format, args...)}

	for _, arg := range args {
		if action, isAction := arg.(api.Action); isAction {
			advice.Actions = append(advice.Actions, action)
		}
	}

	return advice
}

// joinAdvice returns several ways out, each on its own line.
func joinAdvice(all ...api.Advice) (joined api.Advice) {
	for _, advice := range all {
		joined.Fix = joinLines(joined.Fix, advice.Fix)
		joined.Actions = append(joined.Actions, advice.Actions...)
	}

	return joined
}
