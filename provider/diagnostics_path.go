package provider

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// toVisiblePath shortens p to a path that Terraform can show in the source: an attribute,
// or one key of its object. For longer paths Terraform shows the head of the resource.
func toVisiblePath(p path.Path) path.Path {
	steps := p.Steps()
	if len(steps) < 2 {
		return p
	}

	name, _ := steps[0].(path.PathStepAttributeName)
	top := path.Root(string(name))
	switch s := steps[1].(type) {
	case path.PathStepAttributeName:
		return top.AtMapKey(string(s))
	case path.PathStepElementKeyString:
		return top.AtMapKey(string(s))
	}

	return top
}

// convertPath converts a path of the framework to one of the protocol. No attribute is a set.
func convertPath(p path.Path) *tftypes.AttributePath {
	converted := tftypes.NewAttributePath()
	for _, s := range p.Steps() {
		switch s := s.(type) {
		case path.PathStepAttributeName:
			converted = converted.WithAttributeName(string(s))
		case path.PathStepElementKeyString:
			converted = converted.WithElementKeyString(string(s))
		case path.PathStepElementKeyInt:
			converted = converted.WithElementKeyInt(int(s))
		}
	}

	return converted
}

// formatPath returns p for the summary of a diagnostic: sidecars.log.cpu.
func formatPath(p path.Path) string {
	var b strings.Builder
	for _, s := range p.Steps() {
		switch s := s.(type) {
		case path.PathStepAttributeName:
			b.WriteString("." + string(s))
		case path.PathStepElementKeyString:
			if identifierPattern.MatchString(string(s)) {
				b.WriteString("." + string(s))
			} else {
				b.WriteString(s.String())
			}
		default:
			b.WriteString(s.String())
		}
	}

	return cmp.Or(strings.TrimPrefix(b.String(), "."), "configuration")
}

var identifierPattern = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]*$`)

// unknownPaths are the attributes of a resource whose values are known only after apply.
type unknownPaths []path.Path

// overlap reports whether the value at p is unknown, or a part of it.
func (u unknownPaths) overlap(p path.Path) bool {
	return slices.ContainsFunc(u, func(unknown path.Path) bool { return hcl.Overlaps(p, unknown) })
}

// includeAny reports whether one of the named attributes is unknown, or a part of it.
func (u unknownPaths) includeAny(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return u.overlap(path.Root(name)) })
}

// getAttributeName returns the name of the top-level attribute in p, or "" if p is empty.
func getAttributeName(p path.Path) string {
	step, _ := p.Steps().NextStep()
	name, _ := step.(path.PathStepAttributeName)

	return string(name)
}
