// Package golden tests plans with golden files. Each file is a txtar archive with the input
// and the expected plan.
//
// Each plan is computed twice: with the input, and with every message in it replaced by its
// reason. Both plans must be equal, because no decision may depend on text for people.
//
// Invariants:
//   - The part "plan" of an archive is the expected plan. All other parts are input.
//   - With -update a test writes the computed plan, and changes nothing else.
package golden

import (
	"cmp"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/tools/txtar"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// Plans runs plan on the parts of every archive in dir, and compares the results. Each
// archive is a subtest.
func Plans(t *testing.T, dir string, plan func(t *testing.T, given map[string][]byte) string) {
	t.Helper()

	files, err := filepath.Glob(filepath.Join(dir, "*.txtar"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no archives in %s: %v", dir, err)
	}

	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".txtar")
		t.Run(name, func(t *testing.T) { checkArchive(t, file, plan) })
	}
}

// checkArchive compares the plan for one archive with the expected one, or updates the archive.
func checkArchive(t *testing.T, file string, plan func(*testing.T, map[string][]byte) string) {
	archive, err := txtar.ParseFile(file)
	if err != nil {
		t.Fatal(err)
	}

	given := map[string][]byte{}
	for _, f := range archive.Files {
		given[f.Name] = f.Data
	}

	got := plan(t, given)
	want := string(given["plan"])
	checkIgnoresMessages(t, given, plan)

	if got == want {
		return
	}

	if !*update {
		t.Fatalf("%splan is\n%s\nwant (update it with go test -update)\n%s", archive.Comment, got, want)
	}

	archive.Files = slices.DeleteFunc(archive.Files, func(f txtar.File) bool { return f.Name == "plan" })
	archive.Files = append(archive.Files, txtar.File{Name: "plan", Data: []byte(got)})
	if err := os.WriteFile(file, txtar.Format(archive), 0o644); err != nil {
		t.Fatal(err)
	}
}

// checkIgnoresMessages checks that the plan is the same if each message of the input is replaced by its reason.
func checkIgnoresMessages(t *testing.T, given map[string][]byte, plan func(*testing.T, map[string][]byte) string) {
	hasMessages := false
	withReasons := reencode(t, given, func(v any) { hasMessages = replaceMessages(v) || hasMessages })

	if !hasMessages {
		return
	}

	// Encoding changes spacing and the order of keys. Both inputs go through it, so that only their messages differ.
	want := plan(t, reencode(t, given, func(any) {}))
	if got := plan(t, withReasons); got != want {
		t.Errorf("the plan depends on messages. With reasons instead of messages it is\n%s\nnot\n%s", got, want)
	}
}

// Cases runs render on each part NAME.json of an archive, and compares the result with the
// part NAME.txt. Each part is a subtest.
func Cases(t *testing.T, archive string, render func(t *testing.T, name string, input []byte) string) {
	t.Helper()

	a, err := txtar.ParseFile(archive)
	if err != nil {
		t.Fatal(err)
	}

	want := map[string]string{}
	for _, f := range a.Files {
		want[f.Name] = string(f.Data)
	}

	out := &txtar.Archive{Comment: a.Comment}
	for _, f := range a.Files {
		name, ok := strings.CutSuffix(f.Name, ".json")
		if !ok {
			continue
		}

		got := want[name+".txt"] // stays if -run leaves the case out, or if render ends the subtest

		t.Run(name, func(t *testing.T) {
			got = render(t, name, f.Data)
			if !*update && got != want[name+".txt"] {
				t.Errorf("got\n%s\nwant (update it with go test -update)\n%s", got, want[name+".txt"])
			}
		})

		out.Files = append(out.Files, f, txtar.File{Name: name + ".txt", Data: []byte(got)})
	}

	if *update {
		if err := os.WriteFile(archive, txtar.Format(out), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// reencode decodes the JSON parts of the input, calls change with each, and encodes them again.
func reencode(t *testing.T, given map[string][]byte, change func(v any)) map[string][]byte {
	t.Helper()

	out := map[string][]byte{}
	for name, part := range given {
		var v any
		if err := json.Unmarshal(part, &v); err != nil {
			out[name] = part
			continue
		}

		change(v)

		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}

		out[name] = b
	}

	return out
}

// replaceMessages replaces the messages in a JSON value, and reports whether it found any.
func replaceMessages(v any) (found bool) {
	switch v := v.(type) {
	case []any:
		for _, e := range v {
			found = replaceMessages(e) || found
		}
	case map[string]any:
		for _, e := range v {
			found = replaceMessages(e) || found
		}

		for message, reason := range map[string]string{"message": "reason", "Message": "Reason"} {
			if text, ok := v[message].(string); ok && text != "" {
				found = true

				v[message] = v[reason]
				if v[reason] == nil {
					v[message] = "text" // without a reason, any constant hides the wording
				}
			}
		}
	}

	return found
}

// ReplaceMessages replaces every message in the value that v points to by its reason.
// Property tests use it to compute a plan again, because no decision may depend on text for
// people.
func ReplaceMessages(v any) { replaceIn(reflect.ValueOf(v)) }

func replaceIn(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			replaceIn(v.Elem())
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return // bytes contain no messages
		}

		for i := range v.Len() {
			replaceIn(v.Index(i))
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			e := reflect.New(v.Type().Elem()).Elem()
			e.Set(v.MapIndex(key))
			replaceIn(e)
			v.SetMapIndex(key, e)
		}
	case reflect.Struct:
		replaceInStruct(v)
	}
}

func replaceInStruct(v reflect.Value) {
	l := getLayout(v.Type())
	for _, i := range l.nested {
		replaceIn(v.Field(i))
	}

	if l.message == nil || v.FieldByIndex(l.message).String() == "" {
		return
	}

	text := "text"
	if l.reason != nil {
		text = cmp.Or(v.FieldByIndex(l.reason).String(), text)
	}

	v.FieldByIndex(l.message).SetString(text)
}

// layout has the indexes of the fields of a struct that replaceInStruct needs. Looking them up for each value
// would take a third of the time of a property test.
type layout struct {
	nested          []int // exported fields that may contain structs
	message, reason []int // nil unless there is such a string
}

var layouts sync.Map // by reflect.Type

func getLayout(t reflect.Type) *layout {
	cached, _ := layouts.Load(t)
	if l, ok := cached.(*layout); ok {
		return l
	}

	l := &layout{message: findString(t, "Message"), reason: findString(t, "Reason")}
	for i := range t.NumField() {
		if field := t.Field(i); field.IsExported() && mayContainStructs(field.Type) {
			l.nested = append(l.nested, i)
		}
	}

	layouts.Store(t, l)

	return l
}

func findString(t reflect.Type, name string) (index []int) {
	if field, ok := t.FieldByName(name); ok && field.Type.Kind() == reflect.String {
		return field.Index
	}

	return nil
}

func mayContainStructs(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return mayContainStructs(t.Elem())
	}

	return t.Kind() == reflect.Struct
}
