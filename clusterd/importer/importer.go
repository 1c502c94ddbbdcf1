// Package importer has what the translations of other formats into Terraform configuration share.
//
// An importer parses its files with Result.ParseYAML, reads the nodes that it understands, adds
// objects of the API, and calls Result.ReportUnused and Result.Finish.
//
// Reading a key marks it as used. Each other key gets a finding, which is a note to the user. A list of unsupported
// keys could not do that, because it is never complete. An access restriction that cannot be translated becomes one
// that refuses clients: a finding can be overlooked, and a 403 cannot. Inputs are read as plain YAML, because
// k8s.io/api and the loader of compose-go lose line numbers.
//
// Invariants:
//   - Each key of the input is used, or has a finding.
//   - Neither the configuration nor a finding or error contains what looks like a secret. So messages
//     name keys, and never quote the value of a variable, an argument or a file. The exception is a word in a file
//     that has only the shape of a key: it stays, and has a finding.
//   - Containers get the bytes of the input, or a finding says where they do not.
//   - Invalid input gives errors with file and line, and no configuration.
//   - The environment of the process has no influence.
package importer

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// File is a file of the input.
type File struct {
	Name string // for findings and errors
	Data []byte
}

// InitialGracePeriod is update.initial_grace_period of imported apps. Docker and Kubernetes restart a program until
// its database answers, and the first start of MySQL can take a minute.
const InitialGracePeriod api.Duration = "2m"

// HostsFile is the file of a container whose lines the node adds to those that it generates.
const HostsFile = "/etc/hosts"

// Result collects the objects, variables, findings and errors of one import. Use NewResult.
type Result struct {
	module    hclprint.Module
	positions map[api.Ref]Position
	names     map[api.Ref]string // valid names by original name
	taken     map[api.Ref]bool   // valid names

	variables       []*variable
	placeholders    map[string]*variable // by the text that stands for the variable in objects
	variableNames   map[string]bool
	variableNumbers map[string]int       // how many variables got this name with a number
	secretValues    map[string]*variable // by the value that the input has
	fileSizes       map[string]int       // in bytes, by the placeholder of the file

	findings []Finding
	failures []Finding
	nodes    int // parsed or copied so far
	bytes    int // in these nodes
}

// NewResult returns an empty result.
func NewResult() *Result {
	return &Result{
		module: hclprint.Module{
			DependsOn:     map[api.Ref][]api.Ref{},
			EarlyServices: map[api.Ref]bool{},
		},
		positions:       map[api.Ref]Position{},
		names:           map[api.Ref]string{},
		taken:           map[api.Ref]bool{},
		placeholders:    map[string]*variable{},
		variableNames:   map[string]bool{},
		variableNumbers: map[string]int{},
		secretValues:    map[string]*variable{},
		fileSizes:       map[string]int{},
	}
}

// Add adds an object that Kind.Make returned. It can be changed until Finish. An object without a
// namespace gets that of the provider. A second object with the same name is an error.
func (r *Result) Add(at Position, o api.Any) {
	if first, exists := r.positions[o.Ref()]; exists {
		r.Fail(at, "%s is also declared at %s:%d: remove or rename one of them", o.Ref(), first.File, first.Line)
		return
	}

	r.positions[o.Ref()] = at
	r.taken[o.Ref()] = true
	r.module.Objects = append(r.module.Objects, o)
}

// Has reports whether an object was added.
func (r *Result) Has(ref api.Ref) bool {
	_, exists := r.positions[ref]
	return exists
}

// Objects returns the objects in the order in which they are printed.
func (r *Result) Objects() []api.Any { return r.module.Objects }

// DependOn makes Terraform create an object after another one. Names of other objects in a spec
// become references without it.
func (r *Result) DependOn(object, other api.Ref) {
	r.module.DependsOn[object] = append(r.module.DependsOn[object], other)
}

// CreateEarly makes Terraform create a service without waiting for its app, which needs the name to start.
func (r *Result) CreateEarly(service api.Ref) { r.module.EarlyServices[service] = true }

// Fail records that the input is invalid. The import goes on, to find further errors.
func (r *Result) Fail(at Position, format string, args ...any) {
	r.failures = append(r.failures, r.newFinding(at, format, args))
}

// maxErrors is the number of failures that Err lists.
const maxErrors = 20

// Err returns the failures, one on each line, or nil.
func (r *Result) Err() error {
	var errs []error

	failures := sortFindings(r.failures)
	for _, f := range failures[:min(len(failures), maxErrors)] {
		errs = append(errs, errors.New(f.String()))
	}

	if more := len(failures) - maxErrors; more > 0 {
		errs = append(errs, fmt.Errorf("and %d more errors", more))
	}

	return errors.Join(errs...)
}

// Finish completes the result: it replaces secret values in containers and Secret objects by variables, validates all
// objects, and reports what their plan will warn about. It returns Err.
func (r *Result) Finish() error {
	if err := r.Err(); err != nil {
		return err
	}

	// The search for secrets takes seconds for an object that is far too large, so that is refused first. Errors about
	// sizes quote no values.
	for _, o := range r.module.Objects {
		size := api.Measure(o.GetSpec())
		if size.Bytes > api.MaxContent || size.Entries > api.DeclaredBounds.TotalEntries {
			r.validate(o)
		}
	}

	if err := r.Err(); err != nil {
		return err
	}

	r.adaptHostDirectories()
	r.protectSecrets()
	r.preserveTexts()
	r.declareVariables()

	for _, o := range r.module.Objects {
		r.validate(o)
	}

	if err := r.Err(); err != nil {
		return err
	}

	r.announce()

	return nil
}

// validate adds a failure for each violation of an object.
func (r *Result) validate(o api.Any) {
	for _, f := range r.Check(o) {
		r.Fail(r.positions[o.Ref()], "%s would be invalid: %s: %s",
			o.Ref(), strings.TrimPrefix(f.Path, "spec."), f.Message)
	}
}

// Check returns the violations that the API finds in an object, if its variables have their defaults.
// It leaves out those of fields that depend on a variable without a default.
func (r *Result) Check(o api.Any) api.Errors {
	// A sample text stands in for each variable without a default.
	violations := r.checkSample(o, "unknownvalue")
	if len(violations) == 0 {
		return nil
	}

	// Messages quote the invalid value. One that changes with the sample is caused by the sample, not by the input.
	others := r.checkSample(o, "anothervalue")

	return slices.DeleteFunc(violations, func(f api.FieldError) bool { return !slices.Contains(others, f) })
}

// checkSample validates a copy of an object in which the text unknown replaces each value that only Terraform knows.
// That text must be a valid name, and valid base64.
func (r *Result) checkSample(o api.Any, unknown string) api.Errors {
	kind, err := api.Lookup(o.Ref().Kind)
	if err != nil {
		return api.Errors{{Path: "kind", Message: err.Error()}}
	}

	sample := kind.New()
	raw := r.module.ReplacePlaceholders(toJSON(o), func(placeholder string) string {
		return cmp.Or(r.formatDefault(placeholder), unknown)
	})

	if err := json.Unmarshal([]byte(raw), sample); err != nil {
		return api.Errors{{Path: "spec", Message: err.Error()}}
	}

	if m := sample.GetMeta(); kind.Info().Scope == api.Namespaced {
		m.Namespace = cmp.Or(m.Namespace, "default")
	}

	violations, _ := errors.AsType[api.Errors](kind.Check(sample))
	for i, f := range violations {
		violations[i].Message = loginPassword.ReplaceAllString(f.Message, ":…@")
	}

	return violations
}

// loginPassword matches the password of USER:PASSWORD@HOST. The API quotes invalid values, such as images.
var loginPassword = regexp.MustCompile(`:[^\s:\[]+@`)

// formatDefault returns the default of a placeholder as part of a JSON string, or "" if it has none.
func (r *Result) formatDefault(placeholder string) string {
	v := r.placeholders[placeholder]
	if v == nil || v.Default == nil {
		return ""
	}

	quoted := toJSON(*v.Default)

	return quoted[1 : len(quoted)-1]
}

func toJSON(v any) string {
	raw, err := json.Marshal(v)
	if err != nil {
		panic(err) // all types of the API can be marshaled
	}

	return string(raw)
}

// Print prints the configuration. Finish must have succeeded.
func (r *Result) Print(w io.Writer) error { return r.module.Print(w) }
