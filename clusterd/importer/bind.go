package importer

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var variableReference = regexp.MustCompile(`\$\(` + api.VariableName + `\)`)

// EscapeReferences keeps nodes from replacing $(NAME) in a variable or an argument.
func EscapeReferences(text string) string { return variableReference.ReplaceAllString(text, "$$$0") }

// binder moves the secret variables out of the containers of one app or job, into a secret of its own.
//
// A *variable is a Terraform variable of the generated module. Texts in a spec contain a placeholder for it.
type binder struct {
	result      *Result
	owner       api.Any
	repetitions *strings.Replacer // inserts the placeholder wherever a text repeats the value of a secret variable
	secret      *api.Secret       // nil until a container needs it
}

func (b *binder) bindContainer(c *api.Container) {
	// Environment variables whose whole value is a secret come first, so that the others can refer to them.
	for _, name := range SortedKeys(c.Env) {
		c.Env[name] = b.repetitions.Replace(c.Env[name])

		if v := b.result.placeholders[c.Env[name]]; v != nil && v.IsSecret {
			delete(c.Env, name)
			b.setSecretEnv(c, name, v)
		}
	}

	// The node expands $(NAME) at the start, so a text can have a secret without the spec showing it.
	toReference := func(name string) string { return "$(" + name + ")" }
	for _, name := range SortedKeys(c.Env) {
		c.Env[name] = b.replaceSecrets(c, c.Env[name], toReference)
	}

	for _, words := range [][]string{c.Command, c.Args} {
		for i := range words {
			words[i] = b.replaceSecrets(c, b.repetitions.Replace(words[i]), toReference)
		}
	}

	b.bindRequests(c.Health)

	for _, command := range listExecCommands(b.owner, c) {
		*command = b.bindExec(c, *command)
	}

	for _, target := range SortedKeys(c.Files) {
		file := c.Files[target]

		if content := b.repetitions.Replace(file.Content); b.hasSecret(content) {
			file.Secret = b.store(ToKey(path.Base(target)), content)
			file.Content = ""
			c.Files[target] = file
		}
	}
}

func (b *binder) hasSecret(text string) bool {
	return slices.ContainsFunc(b.result.listVariables(text), func(v *variable) bool { return v.IsSecret })
}

// store adds a value to the secret, and returns the reference to it.
func (b *binder) store(key, value string) string {
	if b.secret == nil {
		owner := b.owner.Ref()

		b.secret = api.Secrets.Make()
		b.secret.Meta.Namespace = owner.Namespace
		b.secret.Meta.Name = b.result.ChooseName(api.Secrets.Ref(owner.Namespace, owner.Name))
		b.secret.Spec.Data = map[string]string{}
	}

	// Different values may ask for one key, such as files with the same base name. Equal values share it.
	data := b.secret.Spec.Data
	for data[key] != "" && data[key] != value {
		key += "_"
	}

	data[key] = value

	return b.secret.Meta.Name + "/" + key
}

// setSecretEnv gives a container an environment variable with a secret.
func (b *binder) setSecretEnv(c *api.Container, name string, v *variable) {
	Put(&c.Secrets, name, b.store(ToKey(name), v.placeholder))
}

var shellName = regexp.MustCompile(`^[A-Za-z_]\w*$`)

// ensureSecretEnv returns the name of an environment variable of the container with a secret. It adds one if
// there is none.
func (b *binder) ensureSecretEnv(c *api.Container, v *variable) string {
	for _, name := range SortedKeys(c.Secrets) {
		secret, key, _ := api.ContentKey(c.Secrets[name])

		// A name such as db.password is not reused, because the scripts of bindExec could not refer to it.
		isOwn := b.secret != nil && secret == b.secret.Meta.Name
		if isOwn && b.secret.Spec.Data[key] == v.placeholder && shellName.MatchString(name) {
			return name
		}
	}

	isTaken := func(name string) bool {
		_, isInEnv := c.Env[name]
		return isInEnv || c.Secrets[name] != "" || c.Configs[name] != ""
	}

	name := strings.ToUpper(v.Name)
	for isTaken(name) {
		name += "_"
	}

	b.setSecretEnv(c, name, v)

	return name
}

// replaceSecrets replaces the secret variables in a text by references to environment variables.
func (b *binder) replaceSecrets(c *api.Container, text string, format func(name string) string) string {
	return b.result.module.ReplacePlaceholders(text, func(placeholder string) string {
		if v := b.result.placeholders[placeholder]; v != nil && v.IsSecret {
			return format(b.ensureSecretEnv(c, v))
		}

		return placeholder
	})
}

// bindExec returns a command in which a shell takes the secrets from the environment. It is for the commands that are
// executed in a running container, such as health checks, in which nodes do not expand $(NAME).
func (b *binder) bindExec(c *api.Container, words []string) []string {
	for i := range words {
		words[i] = b.repetitions.Replace(words[i])
	}

	if !slices.ContainsFunc(words, b.hasSecret) {
		return words
	}

	isScript := len(words) == 3 && strings.HasSuffix(words[0], "sh") && words[1] == "-c"
	if !isScript {
		b.result.Report(b.result.locate(b.owner, "health"),
			"has a secret, which sh now takes from the environment: check that the image has sh")

		words = []string{"sh", "-c", joinForShell(words)}
	}

	var script strings.Builder

	quote := byte(0) // that is open at this point of the script
	end := 0
	for _, at := range b.result.module.FindPlaceholders(words[2]) {
		quote = findOpenQuote(words[2][end:at[0]], quote)
		script.WriteString(words[2][end:at[0]])
		script.WriteString(b.replaceSecrets(c, words[2][at[0]:at[1]], func(name string) string {
			return formatShellVariable(name, quote)
		}))

		end = at[1]
	}

	return []string{words[0], "-c", script.String() + words[2][end:]}
}

// formatShellVariable returns a reference that expands to one word. quote is the quote that is open at this point of
// the script, or 0. Nothing expands in single quotes, so they are closed before the reference and reopened after it.
func formatShellVariable(name string, quote byte) string {
	switch quote {
	case '"':
		return "${" + name + "}"
	case '\'':
		return `'"$` + name + `"'`
	}

	return `"$` + name + `"`
}

// findOpenQuote returns the quote that is open after a part of a script, or 0.
func findOpenQuote(script string, quote byte) byte {
	for i := 0; i < len(script); i++ {
		isQuote := script[i] == '"' || script[i] == '\''

		switch {
		case script[i] == '\\' && quote != '\'':
			i++
		case isQuote && quote == 0:
			quote = script[i]
		case script[i] == quote:
			quote = 0
		}
	}

	return quote
}

var plainShellWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

func joinForShell(words []string) string {
	quoted := slices.Clone(words)
	for i, word := range words {
		if !plainShellWord.MatchString(word) {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}

	return strings.Join(quoted, " ")
}
