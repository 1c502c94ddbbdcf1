package compose

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/sirupsen/logrus"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// The variables of a Compose file become Terraform variables, with the values in .env (c.env) as their defaults. During
// the import, each use is a placeholder: a unique word that is printed as var.<name> in the end.

// loadDotEnv reads the defaults of variables.
func (c *converter) loadDotEnv() {
	file := c.EnvFile
	if file == nil {
		data, err := c.readFile(".env")
		file = &File{Name: c.formatPath(".env"), Data: data}

		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			c.result.Report(importer.Position{File: file.Name}, "was not read (%v): name a file with --env-file", err)
		}
	}

	// Without its .env, a project would silently get the defaults of its variables.
	text, err := textfile.Decode(file.Data)
	if err != nil {
		c.result.Fail(importer.Position{File: file.Name}, "%v", err)
	}

	for _, n := range c.parseEnvFile(file.Name, text) {
		c.env[n.Name] = n
	}
}

// declareSecrets declares the secrets of .env, also unused ones, so that their values are recognized under keys whose
// names look harmless.
func (c *converter) declareSecrets() {
	for _, name := range importer.SortedKeys(c.env) {
		if n := c.env[name]; n.Value != "" && importer.IsSecretName(name) {
			c.declare(n, name, &n.Value)
		}
	}
}

var (
	envKey       = regexp.MustCompile(`^\s*(?:export\s+)?([\w.-]+)`)
	envErrorLine = regexp.MustCompile(`line (\d+):`)
	// silenceDotEnv keeps the parser from logging what follows a $ in a password.
	silenceDotEnv = sync.OnceFunc(func() { logrus.SetOutput(io.Discard) })
)

// parseEnvFile returns the variables of an env file as scalars. They can refer to those of .env.
func (c *converter) parseEnvFile(file, text string) (entries []*node) {
	if !c.result.CountLines(file, text) {
		return nil
	}

	values := c.parseEnvValues(file, text)

	lines := map[string]int{}
	for i, line := range strings.Split(text, "\n") {
		if match := envKey.FindStringSubmatch(line); match != nil {
			lines[match[1]] = i + 1
		}
	}

	for _, name := range importer.SortedKeys(values) {
		at := importer.Position{File: file, Line: lines[name], Key: name}
		entries = append(entries, c.result.NewScalar(at, name, values[name]))
	}

	return entries
}

// parseRawEnvFile returns the variables of an env file in which quotes and dollar signs have no meaning.
func (c *converter) parseRawEnvFile(file, text string) (entries []*node) {
	if !c.result.CountLines(file, text) {
		return nil
	}

	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimLeft(line, " \t")
		if line == "" || line[0] == '#' {
			continue
		}

		at := importer.Position{File: file, Line: i + 1}

		name, value, hasValue := strings.Cut(line, "=")
		if !hasValue || !variableName.MatchString(name) {
			c.result.Report(at, "left out: write NAME=value")
			continue
		}

		at.Key = name
		entries = append(entries, c.result.NewScalar(at, name, value))
	}

	return entries
}

func (c *converter) parseEnvValues(file, text string) map[string]string {
	silenceDotEnv()

	at := importer.Position{File: file}
	values := map[string]string{}
	usesShell := false

	// Values that refer to earlier ones can grow exponentially, so reserve counts each use against a size limit.
	lookup := func(name string) (string, bool) {
		// As in Compose, a variable of .env takes precedence over an earlier line of this file.
		value, isSet := values[name]
		if n := c.env[name]; n != nil {
			value = n.Value
			isSet = true
		}

		usesShell = usesShell || !isSet

		if !c.reserve(at, len(value)) {
			// The import has already failed. Calling the variable set avoids a second error from ${NAME?}.
			return "", true
		}

		return value, isSet
	}

	if err := dotenv.ParseWithFormat(strings.NewReader(text), "", values, lookup, dotenv.DotEnv); err != nil {
		c.failEnvFile(file, err)
		return nil
	}

	if usesShell {
		c.result.Report(
			at,
			"refers to variables of the shell, which count as unset: set them in .env, or put the values in single quotes",
		)
	}

	return values
}

// failEnvFile records an error of the parser, without the parts of the file that it quotes.
func (c *converter) failEnvFile(file string, err error) {
	at := importer.Position{File: file}
	if match := envErrorLine.FindStringSubmatch(err.Error()); match != nil {
		at.Line, _ = strconv.Atoi(match[1]) // only digits
	}

	c.result.Fail(at, "is not a valid env file: write NAME=value on each line, close all quotes, "+
		"and set the variables that it requires")
}

// interpolateAll replaces the variables in all values below n by placeholders.
func (c *converter) interpolateAll(n *node) {
	if n.Kind == importer.Scalar {
		n.Value = c.interpolate(n, n.Value, 0)
	}

	for _, child := range n.Children {
		c.interpolateAll(child)
	}
}

var (
	plainVariable  = regexp.MustCompile(`^[A-Za-z_]\w*`)
	bracedVariable = regexp.MustCompile(`(?s)^([A-Za-z_]\w*)(?:(:?[-+?])(.*))?$`)
)

// interpolate replaces $NAME, ${NAME} and ${NAME:-default} in a text of n. depth counts the enclosing braces.
func (c *converter) interpolate(n *node, text string, depth int) string {
	const maxDepth = 10

	var b strings.Builder

	for {
		before, after, hasDollar := strings.Cut(text, "$")
		b.WriteString(before)

		switch name := plainVariable.FindString(after); {
		case !hasDollar:
			return b.String()
		case name != "":
			b.WriteString(c.substitute(n, name, "", "", depth))
			text = after[len(name):]
		case strings.HasPrefix(after, "{"):
			end := findClosingBrace(after)

			// Without a closing brace, end is -1. The text is then empty, and fails as an invalid variable.
			match := bracedVariable.FindStringSubmatch(after[1:max(1, end)])
			if match == nil || depth > maxDepth {
				n.Fail("has an invalid variable: write ${NAME} or ${NAME:-default}, and $$ for a dollar sign")
				return ""
			}

			b.WriteString(c.substitute(n, match[1], match[2], match[3], depth))
			text = after[end+1:]
		default:
			// $$ is an escaped dollar sign, and a single one without a name stays as it is.
			b.WriteString("$")
			text = strings.TrimPrefix(after, "$")
		}
	}
}

// findClosingBrace returns the index of the brace that closes the first one, or -1.
func findClosingBrace(text string) int {
	open := 0
	for i, char := range text {
		switch char {
		case '{':
			open++
		case '}':
			open--
			if open == 0 {
				return i
			}
		}
	}

	return -1
}

// substitute returns what stands for a variable, with an operator such as :- and its argument.
func (c *converter) substitute(n *node, name, operator, argument string, depth int) string {
	envEntry := c.env[name]
	// As in a shell, an operator with a colon treats an empty variable as unset.
	if envEntry != nil && envEntry.Value == "" && strings.HasPrefix(operator, ":") {
		envEntry = nil
	}

	switch {
	case strings.HasSuffix(operator, "+"):
		c.result.Report(n.Position, "depends on whether %s is set, which the import has decided: "+
			"to change that, edit .env and import again", name)

		if envEntry == nil {
			return ""
		}

		return c.interpolate(n, argument, depth+1)
	case envEntry != nil:
		return c.declare(envEntry, name, &envEntry.Value)
	// $NAME and ${NAME?message} have no default, so the variable is required.
	case !strings.HasSuffix(operator, "-"):
		return c.declare(n, name, nil)
	}

	fallback := c.interpolate(n, argument, depth+1)
	if !c.result.HasPlaceholder(fallback) {
		return c.declare(n, name, &fallback)
	}

	// The default refers to other variables, which Terraform does not allow. So it is used in place of the variable. A
	// secret becomes a required variable instead, because its default must not be printed.
	if importer.IsSecretName(name) {
		return c.declare(n, name, nil)
	}

	c.result.Report(n.Position, "has the default of %s, because that consists of other variables: set these", name)

	return fallback
}

// declare returns the placeholder of a variable. value is its default, or nil if the variable is required.
//
// Compose allows a default for each use, but Terraform only one for each variable, so ${A:-1} and ${A:-2} become two
// variables. c.declared has the placeholder of each such variant, and c.variables that of the first one of each name.
func (c *converter) declare(n *node, name string, value *string) (placeholder string) {
	if !c.reserve(n.Position, len(api.Deref(value))) {
		return ""
	}

	variant := "required"

	// result.Declare drops a secret default, so such a use shares the variant without a default.
	isSecret := value != nil && importer.IsSecretValue(name, *value)
	if value != nil && !isSecret {
		variant = "=" + *value
	}

	key := [2]string{name, variant}
	if c.declared[key] != "" {
		return c.declared[key]
	}

	placeholder = c.result.Declare(n.Position, importer.Variable{Name: name, Default: value})
	c.declared[key] = placeholder
	c.variables[name] = cmp.Or(c.variables[name], placeholder)

	if first := c.variables[name]; first != placeholder {
		c.result.Report(n.Position, "%s has another default here, so this is %s instead of %s: set both",
			name, placeholder, first)
	}

	return placeholder
}

// resolve returns a text of n with the defaults of its variables, for what must be known during the import.
// If one has no default, it reports n as left out.
func (c *converter) resolve(n *node, text string) (resolved string, isKnown bool) {
	resolved, isKnown = c.result.Resolve(text)

	switch {
	case !isKnown:
		n.Report("left out, because the import needs the value of its variable: set that in .env, and import again")
	case resolved != text:
		c.result.Report(n.Position, "has the current value of its variable: to change it, edit the resource")
	}

	return resolved, isKnown
}

// readFixed reads a scalar whose value must be known during the import. It returns "" if it is not set or not known.
func (c *converter) readFixed(n *node) string {
	text, isKnown := c.resolve(n, n.Text())
	if !isKnown {
		return ""
	}

	return text
}

// fix replaces the variables of a scalar by their defaults, so that it can be read as a number or boolean.
// It returns nil if the scalar is not set or not known.
func (c *converter) fix(n *node) *node {
	text := c.readFixed(n)
	if text == "" {
		return nil
	}

	n.Value = text

	return n
}
