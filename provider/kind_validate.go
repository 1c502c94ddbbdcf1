package provider

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/blocked"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// ValidateConfig satisfies resource.ResourceWithValidateConfig. It runs the validation of the
// API on all known values, so that plan shows every error at its attribute.
func (r *kindResource[O]) ValidateConfig(
	_ context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse,
) {
	for _, f := range r.validate(hcl.GetAttributes(req.Config.Raw)) {
		addAttributeError(f, &resp.Diagnostics)
	}
}

// validate returns the errors in a configuration that unknown values cannot resolve.
func (r *kindResource[O]) validate(config hcl.Attributes) []hcl.AttributeError {
	var dec hcl.Decoder

	violations := r.findViolations(config, &dec)

	errs := slices.Concat(dec.Errors, r.checkTimeouts(config["timeouts"]))
	if r.checkOptions != nil {
		errs = append(errs, r.checkOptions(config)...)
	}

	guessed := sync.OnceValue(func() []api.Errors { return r.findGuessedViolations(config) })

	for _, f := range violations {
		at := r.toAttributePath(f.Path)

		// A value of the wrong type has its error already. A violation by what was decoded from it would mislead.
		isMisread := slices.ContainsFunc(
			dec.Errors,
			func(e hcl.AttributeError) bool { return hcl.Overlaps(at, e.Path) },
		)
		if !isMisread && !isReadOnly(r, at) && r.isCertain(f, config, dec.Unknown, guessed) {
			errs = append(errs, hcl.AttributeError{Path: at, Message: f.Message, Reason: f.Reason})
		}
	}

	return errs
}

// findViolations runs the validation of the API on a configuration as dec reads it.
func (r *kindResource[O]) findViolations(config hcl.Attributes, dec *hcl.Decoder) api.Errors {
	o := r.decodeObject(config, dec)
	if r.isNamespaced() && config["namespace"].IsNull() {
		o.GetMeta().Namespace = api.DefaultNamespace // a valid placeholder; the plan sets the real one
	}

	violations, _ := errors.AsType[api.Errors](r.kind.Check(o))

	return violations
}

// findGuessedViolations returns the violations for each guess of the unknown values.
func (r *kindResource[O]) findGuessedViolations(config hcl.Attributes) (byGuess []api.Errors) {
	for n := 1; n <= hcl.Guesses; n++ {
		byGuess = append(byGuess, r.findViolations(config, &hcl.Decoder{Guess: n}))
	}

	return byGuess
}

// isCertain reports whether a violation remains whatever the unknown values are. Three things must hold: its own value
// is known, it occurs with each guess of the unknown values, and it also occurs when only its attribute is decoded, so
// it is no conflict with another value. Other violations can wait: Terraform validates again when it knows more values,
// at the latest during apply.
func (r *kindResource[O]) isCertain(
	violation api.FieldError, config hcl.Attributes, unknown unknownPaths, guessed func() []api.Errors,
) bool {
	if len(unknown) == 0 {
		return true
	}

	at := r.toAttributePath(violation.Path)
	if unknown.overlap(at) {
		return false
	}

	for _, violations := range guessed() {
		if !slices.Contains(violations, violation) {
			return false
		}
	}

	return slices.Contains(r.findViolations(config, &hcl.Decoder{Only: at}), violation)
}

// checkTimeouts returns the errors in the attribute timeouts.
func (r *kindResource[O]) checkTimeouts(timeouts tftypes.Value) []hcl.AttributeError {
	var dec hcl.Decoder
	dec.Decode(timeouts, reflect.New(r.getTimeoutsType()).Interface(), path.Root("timeouts"))

	errs := dec.Errors
	for _, operation := range []string{operationCreate, operationUpdate, operationDelete} {
		text, ok := hcl.GetAttributes(timeouts).GetString(operation)
		if !ok {
			continue
		}

		if _, err := api.ParseDuration(text); err != nil {
			errs = append(errs, hcl.AttributeError{
				Path:    path.Root("timeouts").AtName(operation),
				Message: fmt.Sprintf("must be a duration with a unit, such as 45s or 10m, got %q", text),
			})
		}
	}

	return errs
}

// isReadOnly reports whether p is an attribute that only the cluster sets.
// A configuration never has it, so its violations, such as the missing hash of a token, are not the user's fault.
func isReadOnly[O api.Any](r *kindResource[O], p path.Path) bool {
	steps := p.Steps()
	if len(steps) == 0 {
		return false
	}

	name, _ := steps[0].(path.PathStepAttributeName)
	a := r.options[string(name)]

	return a != nil && a.IsComputed() && !a.IsOptional()
}

func (r *kindResource[O]) toAttributePath(at string) path.Path {
	p := hcl.ToAttributePath(at, r.getSpecType())
	steps := p.Steps()
	if len(steps) == 0 || strings.HasPrefix(at, "meta.") { // hclNames has only fields of the spec
		return p
	}

	top, _ := steps[0].(path.PathStepAttributeName)

	name := r.hclNames[string(top)]
	if name == "" {
		return p
	}

	// Only maps of strings are renamed, such as data to data_wo, so only a map key can follow the name.
	p = path.Root(name)
	for _, s := range steps[1:] {
		if key, ok := s.(path.PathStepElementKeyString); ok {
			p = p.AtMapKey(string(key))
		}
	}

	return p
}

// addAttributeError adds an invalid attribute value to diags, at a path that Terraform can show.
func addAttributeError(f hcl.AttributeError, diags *diag.Diagnostics) {
	if f.Reason == api.ReasonRequired {
		diags.AddAttributeError(toVisiblePath(f.Path), "Missing "+formatPath(f.Path), "This attribute is required.")
		return
	}

	diags.AddAttributeError(toVisiblePath(f.Path), "Invalid "+formatPath(f.Path), toSentence(f.Message))
}

// addError adds an API error to diags, with invalid fields at their attributes.
func (r *kindResource[O]) addError(diags *diag.Diagnostics, summary string, err error) {
	if lasting, ok := errors.AsType[*blocked.Error](err); ok {
		r.addBlockedError(diags, summary, lasting)
		return
	}

	e, ok := errors.AsType[*api.Error](err)
	if !ok || len(e.Fields) == 0 {
		diags.AddError(summary, toSentence(err.Error()))
		return
	}

	for _, f := range e.Fields {
		at := r.toAttributePath(f.Path)
		if e.Code == api.Invalid {
			addAttributeError(hcl.AttributeError{Path: at, Message: f.Message, Reason: f.Reason}, diags)
		} else {
			diags.AddAttributeError(toVisiblePath(at), summary, toSentence(e.At(f)))
		}
	}
}
