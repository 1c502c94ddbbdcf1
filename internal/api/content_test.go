package api

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// TestMountValidation checks the owner, the mode and the memory of mounts, also of containers that
// share storage.
func TestMountValidation(t *testing.T) {
	for _, tc := range []struct{ mounts, sidecar, want string }{
		{`"/d": {"volume": "v", "owner": "999", "mode": "0700"}`, ``, ""},
		{`"/d": {"volume": "v", "owner": "postgres:postgres", "mode": "2770"}`, `"/d": {"volume": "v"}`, ""},
		{
			`"/d": {"scratch": "8Mi", "memory": true, "owner": "1:1"}`,
			`"/d": {"scratch": "8Mi", "memory": true, "owner": "1:1"}`,
			"",
		},
		{`"/d": {"volume": "v", "memory": true}`, ``, `mounts["/d"].memory: requires scratch`},
		{`"/d": {"host": "/srv", "owner": "999"}`, ``, `mounts["/d"].owner: cannot be set for a directory of the node`},
		{`"/d": {"host": "/srv", "mode": "0700"}`, ``, `mounts["/d"].mode: cannot be set for a directory of the node`},
		{
			`"/d": {"volume": "v", "read_only": true, "mode": "0700"}`,
			``,
			`mounts["/d"].mode: cannot be set for a read-only mount`,
		},
		{`"/d": {"volume": "v", "owner": "no user"}`, ``, `mounts["/d"].owner: "no user" is not a user`},
		{
			`"/d": {"volume": "v", "owner": "1:4294967296"}`,
			``,
			`mounts["/d"].owner: number of a user or group must be at most 2147483647`,
		},
		{`"/d": {"volume": "v", "mode": "rwx"}`, ``, `mounts["/d"].mode: "rwx" is not valid`},
		{`"/d": {"volume": "v", "mode": "000"}`, ``, `mounts["/d"].mode: "000" is not valid`},
		{
			`"/d": {"scratch": "8Mi"}`,
			`"/d": {"scratch": "8Mi", "memory": true}`,
			`sidecars.s.mounts["/d"].memory: must be false as in another container`,
		},
		{
			`"/d": {"volume": "v", "owner": "1"}`,
			`"/x": {"volume": "v", "owner": "2"}`,
			`sidecars.s.mounts["/x"].owner: must be 1 as in another container`,
		},
		{
			`"/d": {"volume": "v", "mode": "0700"}`,
			`"/x": {"volume": "v", "mode": "0770"}`,
			`sidecars.s.mounts["/x"].mode: must be 0700 as in another container`,
		},
		{
			`"/d": {"volume": "v", "owner": "web"}`,
			`"/x": {"volume": "v", "owner": "web"}`,
			`sidecars.s.mounts["/x"].owner: must be a number such as 999:999`,
		},
	} {
		var spec AppSpec
		text := fmt.Sprintf(
			`{"image": "nginx", "mounts": {%s}, "sidecars": {"s": {"image": "nginx:2", "mounts": {%s}}}}`,
			tc.mounts, tc.sidecar,
		)
		if err := json.Unmarshal([]byte(text), &spec); err != nil {
			t.Fatal(err)
		}

		err := spec.Validate()
		if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.HasPrefix(err.Error(), tc.want)) {
			t.Errorf("%s and %s: %v, want %q", tc.mounts, tc.sidecar, err, tc.want)
		}
	}
}

// TestFileValidation checks the paths of files.
func TestFileValidation(t *testing.T) {
	for _, tc := range []struct{ files, mounts, want string }{
		{
			`"/a/x": {"content": "1"}, "/ab": {"content": "2"}`,
			`"/a": {"scratch": "8Mi"}, "/a/x.d": {"scratch": "8Mi"}`,
			"",
		},
		{`"/dev/shm/x": {"content": "1"}`, ``, ""},
		{`"/a": {"content": "1"}`, `"/a/b/c": {"scratch": "8Mi"}`, `mounts["/a/b/c"]: files has /a`},
		{`"/a": {"content": "1"}, "/a/b": {"content": "2"}`, ``, `files["/a/b"]: files also has /a`},
		{`"/dev/null": {"content": "1"}`, ``, `files["/dev/null"]: /dev/null is reserved`},
	} {
		var spec AppSpec
		if err := json.Unmarshal(
			fmt.Appendf(nil, `{"image": "nginx", "files": {%s}, "mounts": {%s}}`, tc.files, tc.mounts), &spec,
		); err != nil {
			t.Fatal(err)
		}

		err := spec.Validate()
		if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.HasPrefix(err.Error(), tc.want)) {
			t.Errorf("%s and %s: %v, want %q", tc.files, tc.mounts, err, tc.want)
		}
	}
}

// TestMountOwner checks that the owner of shared storage does not depend on the order in which the
// containers start.
func TestMountOwner(t *testing.T) {
	container := func(user, options string) Container {
		var m Mount
		if err := json.Unmarshal([]byte(`{"volume": "v"`+options+`}`), &m); err != nil {
			t.Fatal(err)
		}

		return Container{Image: "nginx", Security: &Security{User: user}, Mounts: map[string]Mount{"/d": m}}
	}
	for _, tc := range []struct {
		name                string
		main, sidecar, init Container
		want                string // containers whose user becomes the owner
	}{
		{"main container", container("1:1", ""), container("2:2", ""), container("3:3", ""), "main"},
		{"same user", container("1:1", ""), container("2:2", ""), container("1:1", ""), "main init"},
		{
			"only read by the main container",
			container("1:1", `, "read_only": true`),
			container("2:2", ""),
			container("3:3", ""),
			"sidecar",
		},
		{"declared owner", container("1:1", ""), container("2:2", `, "owner": "2:2"`), container("3:3", ""), ""},
	} {
		pod := PodTemplate{
			Container: tc.main,
			Sidecars:  map[string]Container{"sidecar": tc.sidecar},
			Init:      map[string]Init{"init": Init(tc.init)},
		}
		var got []string
		for _, name := range []string{"main", "sidecar", "init"} {
			if pod.OwnsMount(name, "volume:v") {
				got = append(got, name)
			}
		}

		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: the owners are %v, want %s", tc.name, got, tc.want)
		}
	}
}

// TestBinaryDataValidation checks configs and secrets with binary data. No error contains a value.
func TestBinaryDataValidation(t *testing.T) {
	jks := base64.StdEncoding.EncodeToString([]byte("\xfe\xed\xfe\xed\x00hunter2"))
	largest := base64.StdEncoding.EncodeToString(make([]byte, MaxContent-1)) // the key has one byte
	for _, tc := range []struct {
		data, binary map[string]string
		want         string
	}{
		{nil, map[string]string{"key.jks": jks}, ""},
		{map[string]string{"url": "x"}, map[string]string{"key.jks": jks, "empty": ""}, ""},
		{nil, map[string]string{"k": largest}, ""},
		{
			map[string]string{"k2": ""},
			map[string]string{"k": largest},
			"data: total size must be at most 524288 bytes, got 524290",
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
		for _, err := range []error{
			ConfigSpec{Data: tc.data, BinaryData: tc.binary}.Validate(),
			SecretSpec{Data: tc.data, BinaryData: tc.binary}.Validate(),
		} {
			switch {
			case tc.want == "" && err == nil:
			case err == nil || !strings.HasPrefix(err.Error(), tc.want) || strings.Contains(err.Error(), "hunter2"):
				t.Errorf("got %v, want %q", err, tc.want)
			}
		}
	}

	err := (SecretSpec{BinaryData: map[string]string{"key": jks}, Generate: map[string]Generate{"key": {}}}).Validate()
	if err == nil || !strings.Contains(err.Error(), "binary_data also has this key") {
		t.Errorf("a binary value that is also generated: %v", err)
	}
}

// TestConfigHash checks that an upgrade does not change the version of a stored config, which would roll
// out its apps, and that binary data is part of the version.
func TestConfigHash(t *testing.T) {
	text := map[string]string{"level": "info"}
	encoded := map[string]string{"level": "aaaa"}

	if got := (ConfigSpec{Data: text}).Hash("config/web"); got != "dbac39c52b110a8e" {
		t.Errorf("the version of a stored config has changed to %s", got)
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

	if (ConfigSpec{
		Data:       map[string]string{},
		BinaryData: encoded,
	}).Hash("config/web") != (ConfigSpec{BinaryData: encoded}).Hash("config/web") {
		t.Error("the version of an omitted and an empty map differ")
	}
}

// TestBinaryDataAsVariable checks that an environment variable with binary data has a cause, while
// files can have binary data.
func TestBinaryDataAsVariable(t *testing.T) {
	binary := ContentCandidate{Hash: "b", Keys: []string{"key"}, BinaryKeys: []string{"key"}, Declared: true}
	text := ContentCandidate{Hash: "t", Keys: []string{"key"}}
	variable := PodTemplate{Container: Container{Secrets: map[string]string{"KEY": "jks/key"}}}

	file := PodTemplate{Container: Container{Files: map[string]File{"/key": {Secret: "jks/key"}}}}
	resolve := func(t PodTemplate, all ...ContentCandidate) ResolvedContents {
		return ResolveContents(t, func(string) []ContentCandidate { return all })
	}
	if r := resolve(file, binary); r.Missing != nil || r.Contents["secret/jks"] != "b" {
		t.Errorf("a file: %+v", r)
	}

	want := "secret jks has binary data in key key, which can only be used in files; declare the key in data, or correct secrets.KEY"
	if r := resolve(variable, binary); r.Missing == nil || r.Missing.Message != want {
		t.Errorf("a variable: %+v, want %s", r.Missing, want)
	}

	if r := resolve(variable, binary, text); r.Missing != nil || r.Contents["secret/jks"] != "t" || r.Outdated == nil {
		t.Errorf("a variable whose previous version was text: %+v", r)
	}
}

// TestPullCredentials checks that a registry gets only the credentials that are for it.
func TestPullCredentials(t *testing.T) {
	for _, c := range []struct {
		registry, image string
		allowed         bool
	}{
		{"(missing)", "nginx:1", true},
		{"", "nginx:1", false},
		{" ", "r.example/web:1", false},
		{"http://r.example/", "r.example/web:1", true},
		{"https://R.example:5000/v2/", "r.example:5000/web:1", true},
		{"https://r.example/", "r.example.evil.example/web:1", false},
		{"r.example/team", "r.example/web:1", false},
		{"https://index.docker.io/v1/", "nginx:1", true},
		{"docker.io", "nginx:1", true},
		{"docker.io", "team/web:1", true},
		{"r.example", "nginx:1", false},
		{"r.example", "r.example/web:1", true},
		{"r.example", "r.example:5000/web:1", false},
		{"r.example", "r.example.evil.example/web:1", false},
		{"r.example:5000", "r.example:5000/web@sha256:" + strings.Repeat("0", 64), true},
	} {
		secret := map[string]string{"registry": c.registry, "username": "ada", "password": "sesame"}
		if c.registry == "(missing)" {
			delete(secret, "registry")
		}

		user, password := PullCredentials(c.image, func(key string) (string, bool) {
			v, exists := secret[key]
			return v, exists
		})
		if got := user == "ada" && password == "sesame"; got != c.allowed || !got && user+password != "" {
			t.Errorf("image %s gets %q and %q from a secret for %q", c.image, user, password, c.registry)
		}
	}
}
