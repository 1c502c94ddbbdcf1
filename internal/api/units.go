package api

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var nameRE = regexp.MustCompile(`^[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// CheckName requires a DNS label that starts with a letter.
func CheckName(s string) error {
	if s == "" {
		return ErrRequired
	}

	if !nameRE.MatchString(s) {
		return fmt.Errorf(
			"%q is not a valid name: use at most 63 lower-case letters, digits and dashes, starting with a letter",
			s,
		)
	}

	return nil
}

var labelRE = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._/-]{0,61}[A-Za-z0-9])?$`)

func checkLabels(m map[string]string) error {
	var errs Errors
	for _, k := range sortedKeys(m) {
		if !labelRE.MatchString(k) {
			errs.Addf(
				keyPath(k),
				"key must be at most 63 letters, digits, '.', '_', '/' and '-', and start and end with a letter or digit",
			)
		}

		if v := m[k]; v != "" && !labelRE.MatchString(v) {
			errs.Addf(
				keyPath(k),
				"value must be at most 63 letters, digits, '.', '_', '/' and '-', and start and end with a letter or digit",
			)
		}
	}

	return errs.Err()
}

var plainKeyRE = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]*$`)

// keyPath returns a map key as an element of a field path, such as web or ["a b"].
func keyPath(k string) string {
	if plainKeyRE.MatchString(k) {
		return k
	}

	return fmt.Sprintf("[%q]", k)
}

// FieldPath returns the path of a field or map key below path.
func FieldPath(path, key string) string { return join(path, keyPath(key)) }

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}

	slices.Sort(keys)

	return keys
}

func checkCPU(c CPU) error {
	if c == "" {
		return nil
	}

	_, err := ParseCPU(string(c))

	return err
}

func checkMemory(m Memory) error {
	if m == "" {
		return nil
	}

	_, err := ParseMemory(string(m))

	return err
}

// checkRange requires that n is between least and most, or nil.
func checkRange(n *int, least, most int) error {
	if n != nil && (*n < least || *n > most) {
		return fmt.Errorf("must be between %d and %d, got %d", least, most, *n)
	}

	return nil
}

// checkMin requires that n is at least least, or nil.
func checkMin(n *int, least int) error {
	if n != nil && *n < least {
		return fmt.Errorf("must be at least %d, got %d", least, *n)
	}

	return nil
}

// checkOneOf requires that value is one of accepted, or empty.
func checkOneOf(value string, accepted ...string) error {
	if value == "" || slices.Contains(accepted, value) {
		return nil
	}

	last := len(accepted) - 1

	return fmt.Errorf("must be %s or %s, got %q", strings.Join(accepted[:last], ", "), accepted[last], value)
}
