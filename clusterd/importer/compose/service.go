package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/mattn/go-shellwords"
	"go.yaml.in/yaml/v4"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// service is a service of Compose. It becomes a job, or an app with a service of clusterd.
//
// Its methods read nodes, which are YAML values. A node's Report adds a note for the user, Fail marks the input as
// invalid, and Use keeps a key that needs no translation from being reported as unused.
//
// A ${VARIABLE} in a value normally becomes a Terraform variable. Where the import itself needs the value, readFixed
// returns the text with the current values filled in, and fix writes that text into the node and returns the node. They
// return "" and nil for a value that is unset or unknown.
type service struct {
	*converter
	node *node
	name string // of its objects

	isJob        bool // it is meant to end, or another service waits for that
	needsHealth  bool // another service waits for its health
	dependencies []dependency
	aliases      []string
	ports        []port
	mounts       map[string]mount // by target

	spec    api.AppSpec
	retries int // of a job
}

// dependency is an entry of depends_on or links.
type dependency struct {
	*service
	awaitsHealth bool
}

// ref returns the reference of the app or job.
func (s *service) ref() api.Ref {
	if s.isJob {
		return api.Jobs.Ref(s.Namespace, s.name)
	}

	return api.Apps.Ref(s.Namespace, s.name)
}

// apply makes the change for a key, unless the API would reject it. Then it reports the key.
func (s *service) apply(n *node, change func(*api.AppSpec)) (isApplied bool) {
	// The change is tried on a minimal app, so that only the change can cause a violation. The minimal app has just the
	// fields on which the validity of others depends.
	probe := api.Apps.Make()
	probe.Meta.Name = "probe"
	probe.Spec.Image = "probe"
	probe.Spec.HostNetwork = s.spec.HostNetwork
	probe.Spec.CPU = s.spec.CPU
	probe.Spec.Memory = s.spec.Memory
	change(&probe.Spec)

	if violations := s.result.Check(probe); len(violations) > 0 {
		n.Report("left out: %s", strings.TrimPrefix(violations[0].Error(), "spec."))
		return false
	}

	change(&s.spec)

	return true
}

// ensure returns what a pointer points to, which it creates if needed.
func ensure[T any](pointer **T) *T {
	if *pointer == nil {
		*pointer = new(T)
	}

	return *pointer
}

// readWorkload reads all that the app or job has, except ports.
func (s *service) readWorkload() {
	s.readImage()
	s.readCommand()
	s.readEnvironment()
	s.readNetworkMode()
	s.readHostname()
	s.readResources()
	s.readSecurity()
	s.readKernelSettings()
	s.readRestart()
	s.readLifecycle()

	if !s.isJob {
		s.readReplicas()
		s.readHealth()
	}

	s.addMounts()
	s.readExtraHosts()

	// Warn if any of these values has the address of Docker's DNS server, which pods lack.
	s.reportResolver(s.node.Position, fmt.Sprint(s.spec.Env, s.spec.Command, s.spec.Args))
}

func (s *service) readImage() {
	const buildAdvice = "clusterd builds no images: push the image, or use clusterd image load"

	s.spec.Image = s.node.Get("image").Text()

	switch build := s.node.Get("build"); {
	case build.IsSet() && s.spec.Image == "":
		build.Report(buildAdvice)

		s.spec.Image = s.result.Declare(build.Position, importer.Variable{
			Name:        s.name + "_image",
			Description: "Image that was built for " + s.name + ".",
		})
	case build.IsSet():
		build.Report(buildAdvice)
	case s.spec.Image == "":
		s.node.Fail("has neither image nor build: set one of them")
	}

	policy := s.node.Get("pull_policy")

	switch text := s.readFixed(policy); text {
	case "always", "never":
		s.spec.Pull = text
	// These need no setting: the default pulls a missing image, and a build was reported above.
	case "", "missing", "if_not_present", "build":
	default:
		policy.Report("left out: the cluster resolves the tag when the app changes; to pull at each start, set pull")
	}
}

func (s *service) readCommand() {
	entrypoint := s.node.Get("entrypoint")
	command := s.node.Get("command")
	s.spec.Command = s.readWords(entrypoint)
	s.spec.Args = s.readWords(command)

	// In Compose, an empty entrypoint removes that of the image. In clusterd, only setting command does so.
	if entrypoint.IsSet() && len(s.spec.Command) == 0 {
		s.spec.Command = s.spec.Args
		s.spec.Args = nil
	}

	if n := cmp.Or(command, entrypoint); n.IsSet() {
		s.result.Locate(s.ref(), "args", n.Position)

		if len(s.spec.Command)+len(s.spec.Args) == 0 {
			n.Report("left out, so the image decides what runs: to change that, set command")
		}
	}

	if n := s.node.Get("working_dir"); n.IsSet() {
		dir := n.Text()

		// The root directory must keep its only slash.
		if len(dir) > 1 {
			dir = strings.TrimSuffix(dir, "/")
		}

		s.apply(n, func(spec *api.AppSpec) { spec.WorkingDir = dir })
	}
}

// readWords reads a command, which is a list or a text that is split like in a shell.
func (s *service) readWords(n *node) (words []string) {
	if !n.IsSet() || n.Kind == importer.List {
		words = n.Texts()
	} else {
		words = s.splitWords(n)
	}

	// In Compose, [""] is another way to write an empty command.
	if len(words) == 1 && words[0] == "" {
		return nil
	}

	for i := range words {
		words[i] = s.escapeReferences(n, words[i])
	}

	return words
}

// escapeReferences keeps nodes from expanding $(NAME) in a text of n, which Docker does not do. If the value of a
// variable has such a reference, that value replaces the variable, whose other uses must not get the escape.
func (s *service) escapeReferences(n *node, text string) string {
	escaped := importer.EscapeReferences(text)
	got, _ := s.result.Resolve(escaped)
	resolved, _ := s.result.Resolve(text)

	want := importer.EscapeReferences(resolved)
	if got == want {
		return escaped
	}

	s.result.Report(n.Position, "has the current values of its variables, in which $(NAME) must be written $$(NAME): "+
		"to change them, edit the resource")

	return want
}

func (s *service) splitWords(n *node) []string {
	parser := shellwords.NewParser()
	parser.ParseEnv = false
	parser.ParseBacktick = false

	words, err := parser.Parse(n.Text())
	if err != nil {
		n.Fail("cannot be split into words: close all quotes, or write a list")
		return nil
	}

	if parser.Position > 0 {
		n.Report(`ends before its first ; & | < or >, as in Compose: to run a script, use ["sh", "-c", "…"]`)
	}

	isSameWord := func(word, want string) bool {
		resolved, _ := s.result.Resolve(word)
		return resolved == want
	}

	// Compose splits and unquotes the values of variables, too. If that gives other words, the variables cannot stay
	// references, so their values are inlined.
	resolved, _ := s.result.Resolve(n.Value)
	if split, err := parser.Parse(resolved); err == nil && !slices.EqualFunc(words, split, isSameWord) {
		n.Report(
			"has the current values of its variables, which are not plain words: to change them, edit the resource",
		)

		return split
	}

	return words
}

var variableName = regexp.MustCompile(`^` + api.VariableName + `$`)

func (s *service) readEnvironment() {
	var entries []*node
	for _, item := range s.node.Get("env_file").Items() {
		entries = append(entries, s.readEnvFile(item)...)
	}

	entries = append(entries, s.node.Get("environment").Entries()...)

	// Each variable is searched for secrets, so far too many are refused first.
	names := map[string]bool{}
	for _, n := range entries {
		names[n.Name] = true
	}

	if most := api.DeclaredBounds.Entries; len(names) > most {
		s.result.Fail(s.node.Position, "must have at most %d variables, got %d: move some to a file", most, len(names))
		return
	}

	for _, n := range entries {
		value := s.readVariable(n)
		dotEnv := s.env[n.Name]

		switch {
		case !variableName.MatchString(n.Name):
			n.Report("left out: names of variables have only letters, digits, _, . and -; write NAME=value")
			continue
		// The value comes from the project's .env in two cases: n is a name without a value, or n is that very line of
		// .env, which the service lists as an env_file. Both get the same Terraform variable as ${NAME}.
		case dotEnv != nil && !n.IsSet(), dotEnv != nil && dotEnv.Position == n.Position:
			value = s.declare(dotEnv, n.Name, &dotEnv.Value)
		case !n.IsSet():
			delete(s.spec.Env, n.Name) // it also overrides env_file
			n.Report("the import does not read %s from the shell: add a value to .env and import again, or set env",
				importer.Subject(n.Name))

			continue
		}

		importer.Put(&s.spec.Env, n.Name, s.escapeReferences(n, value))
		s.result.Locate(s.ref(), "env."+n.Name, n.Position)
	}
}

// readVariable returns the value of a variable as Compose passes it, which has read True and 022 without quotes as a
// boolean and a number: true and 18.
func (s *service) readVariable(n *node) string {
	var value any

	text := n.Text()
	isTyped := n.Tag == "!!bool" || n.Tag == "!!int" || n.Tag == "!!float"

	if !isTyped || yaml.Unmarshal([]byte(text), &value) != nil || fmt.Sprint(value) == text {
		return text
	}

	n.Report("is spelled as Compose passes a number or boolean, such as 18 for 022: to keep the text, put it in quotes")

	return fmt.Sprint(value)
}

// readEnvFile returns the variables of an item of env_file.
func (s *service) readEnvFile(item *node) []*node {
	n := item
	isRequired := true
	parse := s.parseEnvFile

	if item.Kind == importer.Mapping {
		n = item.Get("path")

		if required := s.fix(item.Get("required")); required != nil {
			isRequired = required.Bool()
		}

		if format := item.Get("format"); format.IsSet() && format.Value == "raw" {
			format.Use()

			parse = s.parseRawEnvFile
		}
	}

	name := s.findInProject(item, s.readFixed(n))

	data, err := s.readFile(name)
	if err != nil {
		if isRequired || !errors.Is(err, fs.ErrNotExist) {
			n.Report("its variables are left out (%v): provide the file and import again, or add them to env", err)
		}

		return nil
	}

	text := textfile.Normalize(data)
	notText := textfile.Check(data)

	switch {
	case notText == nil:
		return parse(s.formatPath(name), text)
	case strings.Contains(text, "\x00"):
		s.result.Fail(importer.Position{File: s.formatPath(name)}, "%v", notText)
		return nil
	}

	// HCL cannot hold such a value. The other variables stay, and so do all if only a comment has such bytes.
	return slices.DeleteFunc(parse(s.formatPath(name), strings.ToValidUTF8(text, "\uFFFD")), func(variable *node) bool {
		isGarbled := strings.Contains(variable.Value, "\uFFFD")
		if isGarbled {
			variable.ReportRisk(importer.RiskData, "left out, because its value is in an unsupported encoding, "+
				"such as Windows-1252: save the file as UTF-8, and import again")
		}

		return isGarbled
	})
}

func (s *service) readDependencies() {
	for _, n := range s.node.Get("depends_on").Entries() {
		other := s.findOther(n, n.Name)
		if other == nil {
			continue
		}

		condition := s.readFixed(n.Get("condition"))
		awaitsHealth := condition == "service_healthy"

		// findOther has handled this key.
		n.Get("required").Use()

		s.dependencies = append(s.dependencies, dependency{other, awaitsHealth})
		other.needsHealth = other.needsHealth || awaitsHealth
		other.isJob = other.isJob || condition == "service_completed_successfully"

		if restart := s.fix(n.Get("restart")); restart.Bool() {
			restart.Report("left out: apps do not restart with their dependencies; use clusterd restart")
		}
	}
}

// findOther returns the service that n names. If that is not imported, it reports n and returns nil.
func (s *service) findOther(n *node, name string) *service {
	isOptional := n.Peek("required") != nil && n.Peek("required").Value == "false"

	switch {
	case s.byName[name] != nil:
	case s.root.Peek("services").Peek(name) != nil || isOptional:
		n.Report("left out, because that service is not imported")
	default:
		n.Fail("names no service: correct it, or also name the file that has it")
	}

	return s.byName[name]
}

// addObjects adds the job, or the app with its service and routes.
func (s *service) addObjects() {
	meta := api.Meta{Namespace: s.Namespace, Name: s.name}

	if s.isJob {
		job := api.Jobs.Make()
		job.Meta = meta
		job.Spec.PodTemplate = s.spec.PodTemplate
		job.Spec.Retries = &s.retries

		s.result.Add(s.node.Position, job)
		s.result.Report(s.node.Position, "unlike with Compose, the job %s runs again only when it changes, "+
			"and fails the apply after its retries: to change that, set triggers and retries", importer.Subject(s.node.Name))

		if slices.ContainsFunc(s.Routes, func(route Route) bool { return route.Service == s.node.Name }) {
			s.result.Fail(s.node.Position, "is a job, which gets no requests: let --route name another service")
		}

		return
	}

	app := api.Apps.Make()
	app.Meta = meta

	s.addService()
	s.result.Add(s.node.Position, app)
	s.addRoutes()
	s.chooseUpdate()

	// The spec is copied last, because addService and chooseUpdate still change it.
	app.Spec = s.spec
}

// chooseUpdate makes changes of the app as safe as in Compose, which stops a container before it starts the next.
func (s *service) chooseUpdate() {
	switch {
	case s.spec.WritesData() && !s.hasReplicas():
		s.spec.Stateful = &api.Stateful{}
	// Replicas or a route suggest that the app should stay available, so it keeps the default rolling update.
	case s.hasReplicas() || slices.ContainsFunc(s.ports, s.isRouted):
		s.result.Report(s.node.Position, "during an update of %s, old and new pods run together: "+
			`to stop the old ones first, set update.strategy = "recreate"`, importer.Subject(s.node.Name))
	default:
		ensure(&s.spec.Update).Strategy = api.StrategyRecreate
	}

	// The app may exit until another service answers, which must not fail the first apply.
	if len(s.services) > 1 {
		ensure(&s.spec.Update).InitialGracePeriod = importer.InitialGracePeriod
	}
}

// hasReplicas reports whether the service runs more than one container.
func (s *service) hasReplicas() bool {
	return api.Deref(s.spec.Replicas) > 1 || api.Deref(s.spec.PerNode)
}

// addDependencies makes the app or job wait for what it depends on. Services exist before their apps, so that all
// names resolve from the start.
func (s *service) addDependencies() {
	if !s.isJob {
		service := api.Services.Ref(s.Namespace, s.name)
		s.result.CreateEarly(service)
		s.result.DependOn(s.ref(), service)
	}

	isVisited := map[dependency]bool{}

	for next := slices.Clone(s.dependencies); len(next) > 0; next = next[1:] {
		d := next[0]
		if isVisited[d] {
			continue
		}

		isVisited[d] = true

		// A service that stores data counts as a database of s, unless the same image suggests that they are peers.
		isDatabase := d.spec.WritesData() && d.spec.Image != s.spec.Image && !d.isJob

		// If d has a health check, Terraform can only wait for its health, even where Compose waits just for its start.
		// That deadlocks if d is healthy only once s runs, as in a quorum. So s waits for the dependencies of d
		// instead. Jobs and clients of a database still wait for d, which is unlikely to need them.
		if d.spec.Health != nil && !d.awaitsHealth && !s.isJob && !isDatabase {
			next = append(next, d.dependencies...)
			continue
		}

		s.result.DependOn(s.ref(), d.ref())

		if isDatabase && d.spec.Health == nil {
			s.result.Report(d.node.Position, "add a healthcheck to %s: without one, a release that changes it and its "+
				"clients fails if they exit while it starts", importer.Subject(d.node.Name))
		}
	}
}

func (c *converter) checkCycles() {
	listDependencies := func(s *service) (others []*service) {
		for _, d := range s.dependencies {
			others = append(others, d.service)
		}

		return others
	}

	for _, s := range c.services {
		if importer.CanReach(s, s, listDependencies) {
			s.node.Fail("depends on itself through depends_on or links: remove one of the dependencies")
			return
		}
	}
}
