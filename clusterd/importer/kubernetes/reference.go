package kubernetes

import (
	"regexp"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// expansionToken splits a text as Kubernetes does: into $$, references, and other text. A reference ends at the
// first closing parenthesis, and the group is its name.
var expansionToken = regexp.MustCompile(`\$\$|\$\(([^)]*)\)|\$|[^$]+`)

// indexVariable is the variable that Kubernetes adds to the containers of an indexed Job.
const indexVariable = "JOB_COMPLETION_INDEX"

// convertReferences returns a text whose $(NAME) references expand in clusterd as those of the YAML value n do in
// Kubernetes, or reports the difference. Kubernetes expands only the variables that the container has so far. clusterd
// also expands later ones, and those of the image.
func convertReferences(n *node, container *api.Container) string {
	// literal collects the text since the last reference. It is escaped as a whole, because adjacent tokens, such as $$
	// and (NAME), would otherwise join into a new reference.
	var converted, literal strings.Builder

	for _, token := range expansionToken.FindAllStringSubmatch(n.Text(), -1) {
		name := token[1]
		isDefined := hasVariable(container, name) || name == indexVariable
		looksLikeVariable := variableName.MatchString(name) && name != strings.ToLower(name) // unlike $(hostname)

		switch {
		case !isDefined && !looksLikeVariable:
			literal.WriteString(unescapeToken(token[0]))
			continue
		case strings.HasSuffix(literal.String(), "$"):
			n.Report("has a dollar sign before $(NAME), which prevents its expansion here: " +
				"move the dollar sign into a variable")
		case !isDefined:
			n.Report("has $(NAME) without an earlier variable of that name, and can get a later one or the " +
				"image's here: set the variable, or write $$(NAME) to keep the text")
		}

		converted.WriteString(importer.EscapeReferences(literal.String()) + token[0])
		literal.Reset()
	}

	return converted.String() + importer.EscapeReferences(literal.String())
}

func unescapeToken(token string) string {
	if token == "$$" {
		return "$"
	}

	return token
}

func convertWords(n *node, container *api.Container) (words []string) {
	for _, item := range n.Items() {
		words = append(words, convertReferences(item, container))
	}

	return words
}

// convertProbeCommand returns the command of a probe. Kubernetes expands it, whereas clusterd runs it unchanged.
func convertProbeCommand(n *node, container *api.Container) (words []string) {
	for _, item := range n.Items() {
		for _, token := range expansionToken.FindAllStringSubmatch(item.Text(), -1) {
			if hasVariable(container, token[1]) {
				item.Report("has $(NAME), which checks do not expand: write the value, or use sh -c with $NAME")
			}
		}

		words = append(words, expansionToken.ReplaceAllStringFunc(item.Text(), unescapeToken))
	}

	return words
}
