package importer

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The generated configuration must not contain secrets. Each one becomes a secret Terraform variable, and the texts
// that had it get a placeholder for that variable. A reference is something else: $(NAME), with which a container uses
// one of its environment variables.

// Hide returns a text in which secret variables replace all that looks like a secret. name is the name of the text,
// such as that of its environment variable, and owner is the name of its object. Finish calls Hide for the texts of
// containers. Other callers may put the result only into the values of Secret objects.
func (r *Result) Hide(at Position, owner, name, text string) string {
	withoutEscapes := strings.ReplaceAll(text, "$$(", "(") // an escaped reference is plain text
	literal := variableReference.ReplaceAllString(withoutEscapes, "")
	hasReferences := literal != withoutEscapes
	hasOnlyReferences := hasReferences && !strings.ContainsFunc(literal, isLetterOrDigit)

	// A secret text is hidden as a whole, and any other only in its suspicious parts. A text such as
	// $(USER):$(PASSWORD) has no secret of its own, and its references would not be expanded in a Secret.
	if !IsSecretValue(name, text) || hasOnlyReferences {
		return r.hideSpans(at, owner, text, findSecrets(text))
	}

	if hasReferences {
		r.Report(at, "has $(NAME), which is not expanded in a secret: give its variable the final value")
	}

	return r.hideValue(at, owner, name, text)
}

// hideInFile is like Hide for the contents of a file.
func (r *Result) hideInFile(at Position, owner, name, text string) string {
	return r.hideSpans(at, owner, text, r.findFileSecrets(at, name, text))
}

// findFileSecrets returns the secrets in a file. It only reports what may be one: a dashboard has many IDs that look
// like keys, and its user would have to dig each out of the input.
func (r *Result) findFileSecrets(at Position, name, text string) []span {
	// A file without spaces, quotes or markup is no document, but a value, such as a key in one or several lines.
	if !strings.ContainsAny(strings.TrimSpace(text), " \t\"<") {
		return findSecrets(text)
	}

	spans := findSpans(text)
	guesses := slices.DeleteFunc(slices.Clone(spans), func(s span) bool { return !s.isGuess })
	secrets := mergeSpans(slices.DeleteFunc(spans, func(s span) bool { return s.isGuess }))

	for _, guess := range mergeSpans(guesses) {
		// The secrets are in order, so this is the first one that ends after the start of the guess.
		i, _ := slices.BinarySearchFunc(secrets, guess.start+1, func(s span, at int) int { return s.end - at })

		if i == len(secrets) || secrets[i].start >= guess.end {
			r.ReportRisk(RiskSecurity, at, "check %s for keys: words that only look like one are printed as they are; "+
				"if they are secret, move the file to a secret",
				Subject(fmt.Sprintf("%s (from line %d)", name, strings.Count(text[:guess.start], "\n")+1)))

			break
		}
	}

	return secrets
}

func (r *Result) hideSpans(at Position, owner, text string, spans []span) string {
	var b strings.Builder

	end := 0
	for _, s := range spans {
		b.WriteString(text[end:s.start])
		b.WriteString(r.hideValue(at, owner, owner+"_"+s.name, text[s.start:s.end]))
		end = s.end
	}

	return b.String() + text[end:]
}

// hideValue replaces a secret by a variable. If it has variables already, these become secret, and the words
// between them become further ones.
func (r *Result) hideValue(at Position, owner, name, text string) string {
	placeholders := r.module.FindPlaceholders(text)
	if len(placeholders) == 0 {
		return r.declareSecret(at, owner, name, text)
	}

	for _, v := range r.listVariables(text) {
		// A default such as true or off is a switch, and stays readable.
		if v.Default == nil || *v.Default == "" || !switchValue.MatchString(*v.Default) {
			r.makeSecret(v)
		}
	}

	var b strings.Builder

	end := 0

	// The appended empty placeholder makes the loop handle the text after the last real one.
	for _, p := range append(placeholders, []int{len(text), len(text)}) {
		part := text[end:p[0]]
		if strings.ContainsFunc(part, isLetterOrDigit) { // mere separators, such as : and @, reveal nothing
			part = r.declareSecret(at, owner, name+"_part", part)
		}

		b.WriteString(part + text[p[0]:p[1]])
		end = p[1]
	}

	return b.String()
}

func isLetterOrDigit(c rune) bool { return unicode.IsLetter(c) || unicode.IsDigit(c) }

// declareSecret returns the variable for a secret value. Equal values have the same variable.
func (r *Result) declareSecret(at Position, owner, name, value string) (placeholder string) {
	if v := r.secretValues[value]; v != nil {
		return v.placeholder
	}

	// This is only cosmetic: Declare finds a free name in any case, but the owner tells the user which secret is meant.
	if r.variableNames[toVariableName(name)] && !strings.HasPrefix(name, owner) {
		name = owner + "_" + name
	}

	// Declare moves the default of a secret variable to r.secretValues, so the value is not in the configuration.
	return r.Declare(at, Variable{Name: name, Default: &value, IsSecret: true})
}

// hideWords hides the secrets in the words of a command. It also searches the joined words, because an option such as
// --password shows that the next word is a secret.
func (r *Result) hideWords(at Position, owner string, words []string) {
	inJoined := findSecrets(strings.Join(words, " "))

	wordStart := 0
	for i, word := range words {
		inWord := findSecrets(word)

		for _, s := range inJoined {
			s.start -= wordStart // the offsets become relative to the word
			if s.start < 0 || s.start >= len(word) {
				continue // the secret starts in another word
			}

			s.end = min(s.end-wordStart, len(word))

			// findSecrets ends a value at a space or quote, as a shell would. No shell splits this word, so a secret
			// that starts it, or follows --option=, extends to its end.
			followsOption := word[0] == '-' && s.start == strings.Index(word, "=")+1
			if s.start == 0 || followsOption {
				s.end = len(word)
			}

			inWord = append(inWord, s)
		}

		wordStart += len(word) + 1
		words[i] = r.hideSpans(at, owner, word, mergeSpans(inWord))
	}
}

// newRepetitions returns a replacer that puts variables in place of the secrets that were found so far, unless these
// are likely to be in a text by chance. It searches for all at once, because a .env can have thousands.
func (r *Result) newRepetitions() *strings.Replacer {
	const minLength = 7

	var values, pairs []string

	for value := range r.secretValues {
		if len(value) >= minLength && !plainWord.MatchString(value) {
			values = append(values, value)
		}
	}

	// With the longest first, a secret that starts with another is replaced as a whole.
	slices.SortFunc(values, func(a, b string) int { return len(b) - len(a) })

	for _, value := range values {
		pairs = append(pairs, value, r.secretValues[value].placeholder)
	}

	return strings.NewReplacer(pairs...)
}

// plainWord matches numbers and short words such as postgres, which are also ports and the names of users and hosts.
var plainWord = regexp.MustCompile(`^([a-z_-]{1,15}|[0-9]+)$`)

// protectSecrets moves all secrets into variables, which only objects of the kind Secret use. It first replaces
// the secrets that a name or pattern reveals, then looks for copies of their values, and finally adds the Secrets.
func (r *Result) protectSecrets() {
	// Environments come first: equal secrets share one variable, which is named after the first use.
	for _, o := range r.module.Objects {
		EachContainer(o, func(c *api.Container) {
			for _, name := range SortedKeys(c.Env) {
				c.Env[name] = r.Hide(r.locate(o, "env."+name), o.Ref().Name, name, c.Env[name])
			}
		})
	}

	for _, o := range r.module.Objects {
		if secret, isSecret := o.(*api.Secret); isSecret {
			r.hideData(secret)
		}

		if config, isConfig := o.(*api.Config); isConfig {
			r.hideConfig(config)
		}

		EachContainer(o, func(c *api.Container) { r.hideCommandsAndFiles(o, c) })
	}

	// All secrets are known now, so their copies can be found where no name or pattern gives them away.
	repetitions := r.newRepetitions()
	for _, v := range r.variables {
		if text := api.Deref(v.Default); repetitions.Replace(text) != text {
			r.makeSecret(v)
		}
	}

	// A binder moves the secret variables that an object uses into a new Secret, and makes the object refer to that.
	var objects []api.Any
	for _, o := range r.module.Objects {
		b := binder{result: r, owner: o, repetitions: repetitions}
		EachContainer(o, b.bindContainer)

		if config, isConfig := o.(*api.Config); isConfig {
			b.bindConfig(config)
		}

		if b.secret != nil {
			r.positions[b.secret.Ref()] = r.positions[o.Ref()]
			objects = append(objects, b.secret)
		}

		objects = append(objects, o)
	}

	r.module.Objects = objects
}

// hideData replaces the values of a Secret by secret variables.
func (r *Result) hideData(secret *api.Secret) {
	at := r.positions[secret.Ref()]

	for _, data := range []map[string]string{secret.Spec.Data, secret.Spec.BinaryData} {
		for _, key := range SortedKeys(data) {
			name := secret.Meta.Name + "_" + key
			isOnePlaceholder := r.module.Expression(data[key]) != ""

			switch {
			case data[key] == "":
				// There is nothing to hide. The variable lets the user set a value.
				data[key] = r.Declare(at, Variable{Name: name, Default: new(""), IsSecret: true})
			case r.HasPlaceholder(data[key]) && !isOnePlaceholder: // text mixed with variables
				// Without a name, Hide replaces only the suspicious parts, so the rest of the template stays readable.
				data[key] = r.Hide(at, secret.Meta.Name, "", data[key])
			default: // plain text or a single placeholder, which is secret as a whole
				data[key] = r.hideValue(at, secret.Meta.Name, name, data[key])
			}
		}
	}
}

func (r *Result) hideCommandsAndFiles(o api.Any, c *api.Container) {
	owner := o.Ref().Name

	// An option at the end of the command can have its secret in the first argument.
	words := slices.Concat(c.Command, c.Args)
	r.hideWords(r.locate(o, "args"), owner, words)
	copy(c.Command, words)
	copy(c.Args, words[len(c.Command):])

	for _, command := range listExecCommands(o, c) {
		r.hideWords(r.locate(o, "health"), owner, *command)
	}

	for _, path := range SortedKeys(c.Files) {
		file := c.Files[path]
		file.Content = r.hideInFile(r.locate(o, "files"), owner, path, file.Content)
		c.Files[path] = file
	}
}

// Locate records where a field of an object comes from, for findings about its secrets. The fields are
// env.NAME, args, health, files, and data.KEY of a config. The default is the position of the object.
// The position is stored beside those of the objects, under the name "object/field".
func (r *Result) Locate(object api.Ref, field string, at Position) {
	object.Name += "/" + field
	r.positions[object] = at
}

func (r *Result) locate(o api.Any, field string) Position {
	ref := o.Ref()
	ref.Name += "/" + field

	return cmp.Or(r.positions[ref], r.positions[o.Ref()])
}

// findTemplate returns the pod template of an app or job, or nil.
func findTemplate(o api.Any) *api.PodTemplate {
	switch o := o.(type) {
	case *api.App:
		return &o.Spec.PodTemplate
	case *api.Job:
		return &o.Spec.PodTemplate
	}

	return nil
}

// EachContainer lets visit change each container of an object.
func EachContainer(o api.Any, visit func(*api.Container)) {
	template := findTemplate(o)
	if template == nil {
		return
	}

	visit(&template.Container)

	for i, init := range template.Init {
		c := init.Container()
		visit(&c)
		template.Init[i] = api.NewInit(init.Name, c)
	}

	for _, name := range SortedKeys(template.Sidecars) {
		c := template.Sidecars[name]
		visit(&c)
		template.Sidecars[name] = c
	}
}

// listExecCommands returns the commands that run in a container, and in which $(NAME) has no meaning.
func listExecCommands(o api.Any, c *api.Container) (commands []*[]string) {
	// The pre-stop command is declared for the pod, but runs only in its main container.
	if template := findTemplate(o); c == &template.Container && template.Stop != nil {
		commands = append(commands, &template.Stop.PreStop)
	}

	if c.Health == nil {
		return commands
	}

	commands = append(commands, &c.Health.Exec)

	for _, check := range []*api.Check{c.Health.Start, c.Health.Ready, c.Health.Live} {
		if check != nil {
			commands = append(commands, &check.Exec)
		}
	}

	return commands
}
