package api

import (
	"cmp"
	"encoding/base64"
	"strings"
	"testing"
)

// TestBinaryDataValidation checks configs and secrets with binary data. No error contains a value.
func TestBinaryDataValidation(t *testing.T) {
	jks := base64.StdEncoding.EncodeToString([]byte("\xfe\xed\xfe\xed\x00hunter2"))
	largest := base64.StdEncoding.EncodeToString(make([]byte, MaxContent))
	for _, tc := range []struct {
		data, binary map[string]string
		want         string
	}{
		{nil, map[string]string{"key.jks": jks}, ""},
		{map[string]string{"url": "x"}, map[string]string{"key.jks": jks, "empty": ""}, ""},
		{nil, map[string]string{"k": largest}, ""},
		{
			map[string]string{"k2": "x"},
			map[string]string{"k": largest},
			"binary_data.k: has 1048576 bytes, and all values together must have at most 1048576, got 1048577",
		},
		{
			nil,
			map[string]string{"key.jks": "hunter2!"},
			`binary_data["key.jks"]: must be base64 text, such as from filebase64, but is invalid at byte 7`,
		},
		{nil, map[string]string{"key.jks": jks[:9]}, `binary_data["key.jks"]: must be base64 text`},
		{nil, map[string]string{"no key": jks}, `binary_data["no key"]: key must be`},
		{
			map[string]string{"key.jks": "x"},
			map[string]string{"key.jks": jks},
			`binary_data["key.jks"]: data also has this key`,
		},
		{
			map[string]string{"key.jks": "\x00hunter2"},
			nil,
			`data["key.jks"]: contains a NUL byte, which environment variables and text cannot have: move the key to binary_data`,
		},
	} {
		t.Run(cmp.Or(tc.want, "valid"), func(t *testing.T) {
			for _, err := range []error{
				ConfigSpec{Data: tc.data, BinaryData: tc.binary}.Validate(),
				SecretSpec{Data: tc.data, BinaryData: tc.binary}.Validate(),
			} {
				checkErrorPrefix(t, err, tc.want)

				if err != nil && strings.Contains(err.Error(), "hunter2") {
					t.Errorf("got %v, want an error without the value", err)
				}
			}
		})
	}

	err := (SecretSpec{BinaryData: map[string]string{"key": jks}, Generate: map[string]Generate{"key": {}}}).Validate()
	checkError(t, err, "binary_data also has this key")
}

// TestConfigHash checks that an upgrade does not change the version of a stored config, which would roll
// out its apps, and that binary data is part of the version.
func TestConfigHash(t *testing.T) {
	text := map[string]string{"level": "info"}
	encoded := map[string]string{"level": "aaaa"}

	if got, want := (ConfigSpec{Data: text}).Hash("config/web"), "dbac39c52b110a8e"; got != want {
		t.Errorf("the version of a stored config is %s, want %s", got, want)
	}

	seen := map[string]bool{}
	for _, s := range []ConfigSpec{
		{Data: text},
		{Data: encoded},
		{BinaryData: encoded},
		{Data: text, BinaryData: map[string]string{"k": "aaaa"}},
		{Data: text, BinaryData: map[string]string{"k": "aaab"}},
	} {
		if h := s.Hash("config/web"); seen[h] {
			t.Errorf("%+v has the version of another config", s)
		} else {
			seen[h] = true
		}
	}

	empty := ConfigSpec{Data: map[string]string{}, BinaryData: encoded}
	omitted := ConfigSpec{BinaryData: encoded}
	if got, want := empty.Hash("config/web"), omitted.Hash("config/web"); got != want {
		t.Errorf("the version with empty data is %s, want %s as without data", got, want)
	}
}

// TestEmptyConfigHasOneVersion checks that the server and the controllers agree on the version of an empty config,
// although only one of them may see its empty maps.
func TestEmptyConfigHasOneVersion(t *testing.T) {
	empty := ConfigSpec{Data: map[string]string{}, BinaryData: map[string]string{}}
	checkError(t, empty.Validate(), "")

	if got, want := empty.Hash("config/web"), (ConfigSpec{}).Hash("config/web"); got != want {
		t.Errorf("the version with empty maps is %s, want %s as without them", got, want)
	}
}

// TestConfigsShareNoVersion checks the names of versions for configs with equal values, whose names differ only in
// the last character.
func TestConfigsShareNoVersion(t *testing.T) {
	values := map[string]string{"key": "aaaa"}

	for _, spec := range []ConfigSpec{{}, {Data: values}, {BinaryData: values}} {
		owners := map[string]string{} // by name of the version

		for length := range 63 {
			for _, last := range []string{"a", "b"} {
				of := "config/" + strings.Repeat("a", length) + last
				name := ContentName(of, spec.Hash(of))

				if other, dup := owners[name]; dup {
					t.Fatalf("%+v: %s and %s have the same version %s", spec, other, of, name)
				}

				owners[name] = of
			}
		}
	}
}

// TestBinaryDataAsVariable checks that an environment variable with binary data has a cause, while
// files can have binary data.
func TestBinaryDataAsVariable(t *testing.T) {
	binary := ContentCandidate{Hash: "b", Keys: []string{"key"}, BinaryKeys: []string{"key"}, Declared: true}
	text := ContentCandidate{Hash: "t", Keys: []string{"key"}}
	variable := PodTemplate{
		Container: Container{ContainerSettings: ContainerSettings{Secrets: map[string]string{"KEY": "jks/key"}}},
	}

	file := PodTemplate{
		Container: Container{ContainerSettings: ContainerSettings{Files: map[string]File{"/key": {Secret: "jks/key"}}}},
	}
	resolve := func(t PodTemplate, all ...ContentCandidate) ResolvedContents {
		return ResolveContents(t, func([]ContentUse) []ContentCandidate { return all })
	}
	if r := resolve(file, binary); r.Missing != nil || r.Contents["secret/jks"] != "b" {
		t.Errorf("a file: got %+v, want the binary version", r)
	}

	want := "secret jks has binary data in key key, which can only be used in files; declare the key in data, or correct secrets.KEY"
	if r := resolve(variable, binary); r.Missing == nil || r.Missing.Message != want {
		t.Errorf("a variable: %+v, want %s", r.Missing, want)
	}

	if r := resolve(variable, binary, text); r.Missing != nil || r.Contents["secret/jks"] != "t" || r.Outdated == nil {
		t.Errorf("a variable whose previous version was text: got %+v, want that version", r)
	}
}

func TestNamedVersions(t *testing.T) {
	const first, second = "1111111111111111", "2222222222222222"
	const a, b1, b2 = "aaaaaaaaaaaaaaaa", "b1b1b1b1b1b1b1b1", "b2b2b2b2b2b2b2b2"

	candidates := func([]ContentUse) []ContentCandidate {
		return []ContentCandidate{
			{Hash: second, Keys: []string{"a", "b", "new"}, KeyVersions: []string{a, b2, a}, Declared: true},
			{Hash: first, Keys: []string{"a", "b"}, KeyVersions: []string{a, b1}},
		}
	}

	for name, test := range map[string]struct{ variable, file, want string }{
		"none":              {"web/a", "web/b", second},
		"an earlier one":    {"web/a@" + first, "web/b@" + first, first},
		"only in the file":  {"web/a", "web/b@" + first, first},
		"a key it lacks":    {"web/new", "web/b@" + first, "in version " + first + " has no key new"},
		"a missing version": {"web/a@3333333333333333", "web/b", "has no version 3333333333333333"},
		"two versions":      {"web/b@" + b1, "web/b@" + b2, "names another version of config web than configs.A"},
		"an unchanged key":  {"web/a@" + a, "web/b", second},
		"an earlier key":    {"web/a@" + a, "web/b@" + b1, first},
		"never together":    {"web/new@" + a, "web/b@" + b1, "has no version " + b1},
		"not a version":     {"web/a@latest", "web/b", "is not valid"},
	} {
		t.Run(name, func(t *testing.T) {
			var spec AppSpec
			spec.Image = "web:1"
			spec.Configs = map[string]string{"A": test.variable}
			spec.Sidecars = map[string]Container{
				"log": {
					Image:             "log:1",
					ContainerSettings: ContainerSettings{Files: map[string]File{"/b": {Config: test.file}}},
				},
			}

			resolved := ResolveContents(spec.PodTemplate, candidates)
			got := resolved.Contents["config/web"] + Deref(resolved.Missing).Message

			if err := spec.Validate(); err != nil {
				got = err.Error()
			}

			if !strings.Contains(got, test.want) || resolved.Outdated != nil {
				t.Errorf("got %q and the warning %v, want %q and none", got, resolved.Outdated, test.want)
			}
		})
	}

	if err := (ConfigSpec{Data: map[string]string{"a@" + first: ""}}).Validate(); err == nil {
		t.Error("a key may look like a key with a version")
	}
}

func TestKeysAreTheFilesOfOneDirectory(t *testing.T) {
	for keys, isValid := range map[string]bool{
		"sites/a.conf sites/b/c .env ..data a a.b": true,

		".": false, "..": false, "a/../b": false, "/a": false, "a/": false, "a//b": false, "a@b": false,
		"a a.b a/b/c": false,
	} {
		data := map[string]string{}
		for key := range strings.FieldsSeq(keys) {
			data[key] = ""

			if err := (File{Config: "web/" + key + "@0123456789abcdef"}).validate(); isValid && err != nil {
				t.Errorf("a reference to %s: got %v, want no error", key, err)
			}
		}

		for _, err := range []error{ConfigSpec{Data: data}.Validate(), SecretSpec{BinaryData: data}.Validate()} {
			if (err == nil) != isValid {
				t.Errorf("%s: got %v, want valid: %t", keys, err, isValid)
			}
		}
	}
}

func TestMountsSelectVersions(t *testing.T) {
	const older = "0123456789abcdef"

	var template PodTemplate
	template.Mounts = map[string]Mount{"/a": {Config: "web", Secret: "db@" + older}, "/b": {Secret: "missing"}}

	got := ResolveContents(template, func(uses []ContentUse) []ContentCandidate {
		if uses[0].Of == "secret/missing" {
			return nil
		}

		return []ContentCandidate{{Hash: "current", Declared: true}, {Hash: older}}
	})

	if got.Contents["config/web"] != "current" || got.Contents["secret/db"] != older {
		t.Errorf("got the versions %v, want the current config and the named secret", got.Contents)
	}

	if want := `in mounts["/b"]`; !strings.Contains(Deref(got.Missing).Message, want) {
		t.Errorf("got %+v, want a missing secret with %s", got.Missing, want)
	}
}
