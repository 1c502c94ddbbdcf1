package hcl

import (
	"reflect"
	"strconv"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/path"
)

// ToAttributePath converts the path of a field in an API error (spec.health.port,
// spec.env["A B"], meta.name) to the path of its attribute. If a field has no
// attribute, it returns the closest parent that has one.
func ToAttributePath(at string, spec reflect.Type) path.Path {
	result := path.Empty()
	rest := at
	switch section, below := cutStep(at); section {
	case "meta":
		name, below := cutStep(below)
		if name != "labels" {
			return result.AtName(name)
		}

		result = result.AtName(name)
		rest = below
		spec = reflect.TypeFor[map[string]string]()
	case "spec":
		rest = below
	}

	for rest != "" {
		for spec.Kind() == reflect.Pointer {
			spec = spec.Elem()
		}

		var step string
		step, rest = cutStep(rest)
		switch spec.Kind() {
		case reflect.Struct:
			f, ok := findField(spec, step)
			if !ok {
				return result
			}

			result = result.AtName(step)
			spec = f.goType
		case reflect.Map:
			result = result.AtMapKey(step)
			spec = spec.Elem()
		case reflect.Slice:
			i, err := strconv.Atoi(step)
			if err != nil {
				return result
			}

			result = result.AtListIndex(i)
			spec = spec.Elem()
		default:
			return result
		}
	}

	return result
}

// Overlaps reports whether two paths are equal, or one is below the other.
func Overlaps(a, b path.Path) bool {
	stepsA := a.Steps()

	// Every path is below the empty one.
	if len(stepsA) == 0 {
		return true
	}

	stepsB := b.Steps()
	n := min(len(stepsA), len(stepsB))

	return stepsA[:n].Equal(stepsB[:n])
}

func findField(t reflect.Type, name string) (field, bool) {
	for _, f := range listFields(t) {
		if f.name == name {
			return f, true
		}
	}

	return field{}, false
}

// cutStep splits the first step off a field path such as a.b, a["b c"] or a[0].
func cutStep(at string) (step, rest string) {
	at = strings.TrimPrefix(at, ".")
	if quoted, ok := strings.CutPrefix(at, "["); ok {
		if q, err := strconv.QuotedPrefix(quoted); err == nil {
			step, _ = strconv.Unquote(q)
			return step, strings.TrimPrefix(quoted[len(q):], "]")
		}

		step, rest, _ = strings.Cut(quoted, "]")

		return step, rest
	}

	end := strings.IndexAny(at, ".[")
	if end < 0 {
		return at, ""
	}

	return at[:end], at[end:]
}
