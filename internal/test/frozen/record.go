package frozen

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
)

const advice = "undo the change of the format, or add a conversion to internal/migrate"

// Decode returns a stored JSON value as today's type T, after its migration. The test fails if T lacks one of its
// fields, or encodes one differently. name is for the failure.
func Decode[T any](t testing.TB, name string, stored []byte) (value T) {
	t.Helper()
	DecodeInto(t, name, stored, &value)

	return value
}

// DecodeInto is Decode for the value that a pointer refers to.
func DecodeInto(t testing.TB, name string, stored []byte, into any) {
	t.Helper()

	if err := decodeWithoutLoss(stored, into); err != nil {
		t.Errorf("%s: %v: %s", name, err, advice)
	}
}

// DecodeFiles is Decode for each file that matches a pattern.
func DecodeFiles[T any](t testing.TB, a *Archive, pattern string) (values []T) {
	t.Helper()

	for _, name := range a.Glob(t, pattern) {
		values = append(values, Decode[T](t, name, a.Read(t, name)))
	}

	return values
}

// DecodeJournal is Decode for each line of a statefile.Journal, and returns the entries after the last one. It returns
// nil if an archive that is not complete lacks the file.
func DecodeJournal[V comparable](t testing.TB, a *Archive, name string) map[string]V {
	t.Helper()

	if !a.IsComplete && !a.Has(t, name) {
		return nil
	}

	entries := map[string]V{}

	for line := range bytes.Lines(a.Read(t, name)) {
		upgraded := migrate.UpgradeJournal(reflect.TypeFor[map[string]V](), line)

		for key, value := range Decode[map[string]*V](t, name, upgraded) {
			if value == nil {
				delete(entries, key)
			} else {
				entries[key] = *value
			}
		}
	}

	return entries
}

// DecodeEntries is Decode for each entry of the store whose key has a prefix. A complete archive must have one.
func DecodeEntries[T any](t testing.TB, a *Archive, prefix string) (values []T) {
	t.Helper()

	for _, e := range a.ListEntries(t, prefix) {
		values = append(values, Decode[T](t, e.Key, e.Value))
	}

	if a.IsComplete && len(values) == 0 {
		t.Errorf("the store of %s has no key that begins with %s: %s", a.Commit, prefix, advice)
	}

	return values
}

func decodeWithoutLoss(stored []byte, into any) error {
	upgraded, err := migrate.Upgrade(reflect.TypeOf(into), stored)
	if err != nil {
		return err
	}

	if err := json.Unmarshal(upgraded, into); err != nil {
		return err
	}

	encoded, err := json.Marshal(into)
	if err != nil {
		return err
	}

	return findLoss("", parseJSON(upgraded), parseJSON(encoded))
}

// parseJSON decodes valid JSON. Numbers stay text, because a float64 would round them.
func parseJSON(valid []byte) (value any) {
	decoder := json.NewDecoder(bytes.NewReader(valid))
	decoder.UseNumber()
	_ = decoder.Decode(&value)

	return value
}

// findLoss returns an error for the first value of stored that encoded lacks. encoded may have more fields.
func findLoss(path string, stored, encoded any) error {
	storedFields, isObject := stored.(map[string]any)
	if encodedFields, ok := encoded.(map[string]any); isObject && ok {
		for _, name := range slices.Sorted(maps.Keys(storedFields)) {
			if _, isKept := encodedFields[name]; !isKept {
				return fmt.Errorf("the stored field %s.%s is unknown, or is dropped", path, name)
			}

			if err := findLoss(path+"."+name, storedFields[name], encodedFields[name]); err != nil {
				return err
			}
		}

		return nil
	}

	storedList, isList := stored.([]any)
	if encodedList, ok := encoded.([]any); isList && ok && len(storedList) == len(encodedList) {
		for i := range storedList {
			if err := findLoss(fmt.Sprintf("%s[%d]", path, i), storedList[i], encodedList[i]); err != nil {
				return err
			}
		}

		return nil
	}

	if !reflect.DeepEqual(stored, encoded) {
		return fmt.Errorf("the stored field %s is encoded again as %v, want %v", path, encoded, stored)
	}

	return nil
}
