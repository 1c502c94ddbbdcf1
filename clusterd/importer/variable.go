package importer

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Variable is an input variable of the configuration.
type Variable = hclprint.Variable

type variable struct {
	Variable
	at          Position
	placeholder string
	value       string // in the input. A secret has it although it has no default
}

var (
	notInVariable = regexp.MustCompile(`[^a-z0-9]+`)
	commitName    = regexp.MustCompile(`(?i)(version|tag|commit|sha|revision|digest)$`)
	// reservedVariables are the names that Terraform does not accept for variables.
	reservedVariables = []string{
		"source", "version", "providers", "count", "for_each", "lifecycle", "depends_on", "locals", "provider",
	}
)

// Declare adds a variable with a free name that is close to v.Name. It returns a placeholder, which
// can be a text in a spec or a part of one, but not a key. The variable becomes secret, and loses its
// default, if its name, its default or one of its uses looks like a secret.
func (r *Result) Declare(at Position, v Variable) (placeholder string) {
	value := api.Deref(v.Default)

	// The hash of a commit looks as random as a key.
	isCommit := commitName.MatchString(v.Name) && hexWord.MatchString(value)

	// declareVariables refuses such a value, so the search for secrets, which would take seconds, is not needed.
	isSecret := v.IsSecret || len(value) > api.MaxContent
	if v.Default == nil {
		isSecret = isSecret || IsSecretName(v.Name)
	} else {
		isSecret = isSecret || IsSecretValue(v.Name, value) || (ContainsSecret(value) && !isCommit)
	}

	v.Name = r.chooseVariableName(v.Name)
	declared := &variable{Variable: v, at: at, placeholder: r.module.Embed("var." + v.Name), value: value}
	r.variables = append(r.variables, declared)
	r.placeholders[declared.placeholder] = declared

	if isSecret {
		r.makeSecret(declared)
	}

	return declared.placeholder
}

func (r *Result) chooseVariableName(wanted string) string {
	base := toVariableName(wanted)

	// The numbers go on where they stopped, because one file can have thousands of passwords.
	name := base
	for r.variableNames[name] {
		r.variableNumbers[base]++
		name = fmt.Sprintf("%s_%d", base, r.variableNumbers[base]+1)
	}

	r.variableNames[name] = true

	return name
}

func toVariableName(text string) string {
	name := strings.Trim(notInVariable.ReplaceAllString(strings.ToLower(text), "_"), "_")
	if name == "" || name[0] < 'a' || slices.Contains(reservedVariables, name) { // below 'a': a digit
		return "var_" + name
	}

	return name
}

// makeSecret makes a variable secret. It removes the default, which would put the secret into the generated
// configuration. An empty default reveals nothing, so it stays.
func (r *Result) makeSecret(v *variable) {
	v.IsSecret = true

	if value := api.Deref(v.Default); value != "" {
		v.Default = nil

		// Remember the value, so that its other occurrences in the input can be replaced by this variable.
		if r.secretValues[value] == nil {
			r.secretValues[value] = v
		}
	}
}

// EmbedFile returns a placeholder for the contents of a file of size bytes, which Terraform reads. The path has
// slashes, and is relative to the configuration.
func (r *Result) EmbedFile(path string, size int, isBase64 bool) string {
	placeholder := r.module.EmbedFile(path, isBase64)
	r.fileSizes[placeholder] = size

	return placeholder
}

// HasPlaceholder reports whether only Terraform knows the value of a text.
func (r *Result) HasPlaceholder(text string) bool { return len(r.module.FindPlaceholders(text)) > 0 }

// ShowVariables returns a text with its variables as in HCL, such as ${var.tag}.
func (r *Result) ShowVariables(text string) string {
	return r.module.ReplacePlaceholders(text, func(placeholder string) string {
		return "${" + r.module.Expression(placeholder) + "}"
	})
}

// Resolve replaces the variables in a text by their defaults. isKnown is false if one has none, or is secret.
func (r *Result) Resolve(text string) (resolved string, isKnown bool) {
	isKnown = true
	resolved = r.module.ReplacePlaceholders(text, func(placeholder string) string {
		if v := r.placeholders[placeholder]; v != nil && v.Default != nil {
			return *v.Default
		}

		isKnown = false

		return placeholder
	})

	return resolved, isKnown
}

// listVariables returns the variables in a text.
func (r *Result) listVariables(text string) (variables []*variable) {
	for _, at := range r.module.FindPlaceholders(text) {
		if v := r.placeholders[text[at[0]:at[1]]]; v != nil {
			variables = append(variables, v)
		}
	}

	return variables
}

// declareVariables adds the variables that objects use to the module, and reports those that need a value.
func (r *Result) declareVariables() {
	isUsed := map[*variable]bool{}

	for _, o := range r.module.Objects {
		for _, v := range r.listVariables(toJSON(o)) {
			isUsed[v] = true

			if v.IsSecret && o.Ref().Kind != api.Secrets.Name {
				r.Fail(v.at, "variable %s looks like a secret, but %s uses it where the plan would show it: "+
					"use another variable there", v.Name, o.Ref())
			}
		}
	}

	for _, v := range r.variables {
		if !isUsed[v] {
			continue
		}

		r.module.Variables = append(r.module.Variables, v.Variable)

		if len(v.value) > api.MaxContent {
			r.Fail(v.at, "must have at most %d bytes, got %d: put it into the image or a volume",
				api.MaxContent, len(v.value))
		}

		if !hclprint.KeepsText(v.value) {
			r.Report(v.at, alteredText, Subject("var."+v.Name))
		}

		if v.Default != nil {
			continue
		}

		name := "TF_VAR_" + v.Name
		if v.IsSecret {
			name += " (secret)"
		}

		r.Report(v.at, "set %s: the input has no value, or it is a secret", Subject(name))
	}

	slices.SortFunc(r.module.Variables, func(a, b Variable) int { return strings.Compare(a.Name, b.Name) })
}
