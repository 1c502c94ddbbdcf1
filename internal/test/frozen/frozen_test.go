package frozen

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

func TestArchivesAreUnchanged(t *testing.T) {
	files, err := filepath.Glob("testdata/*")
	if err != nil || len(files) != len(archives) {
		t.Errorf("testdata has %v (error %v), want only the %d archives of the list", files, err, len(archives))
	}

	for _, a := range archives {
		content, err := os.ReadFile(a.path())
		if err != nil {
			t.Fatal(err)
		}

		if got := fmt.Sprintf("%x", sha256.Sum256(content)); got != a.sha256 {
			t.Errorf("the archive of %s has the SHA-256 %s, want %s: restore it from Git", a.Commit, got, a.sha256)
		}
	}
}

// Tests in many packages unpack every archive.
func TestArchivesAreSmall(t *testing.T) {
	const limit = 10 << 20

	for _, a := range archives {
		size := 0
		for _, file := range a.open(t) {
			size += len(file.Data)
		}

		if size > limit {
			t.Errorf("the archive of %s unpacks to %d bytes, want at most %d: cut the zeros off etcd's files",
				a.Commit, size, limit)
		}
	}
}

func TestEachLevelHasACompleteArchive(t *testing.T) {
	for level := 1; level <= api.Level; level++ {
		if !slices.ContainsFunc(archives, func(a *Archive) bool { return a.Level == level && a.IsComplete }) {
			t.Errorf("level %d has no complete archive: the comment of this package says how to add one", level)
		}
	}
}

// neverStored has the fields of specs that no stored object can have, with all fields below them.
var neverStored = []string{
	// Validation refuses these.
	"App.sidecars.*.health.primary",
	"Job.driver",
	"Job.health.primary",
	"Job.init.*.mounts.*.size",
	"Job.mounts.*.size",
	"Job.sidecars.*.health.primary",
	"Job.sidecars.*.mounts.*.size",
	// The store has these encrypted, under other keys.
	"Secret.binary_data",
	"Secret.data",
}

// The list of fields is the one that the build has registered in its store, so later fields need no value.
func TestCompleteArchivesSetEveryField(t *testing.T) {
	EachComplete(t, func(t *testing.T, a *Archive) {
		specs := map[string][]any{} // by kind

		for _, e := range a.ListEntries(t, "/c/") {
			if object, ok := parseJSON(e.Value).(map[string]any); ok && !strings.HasPrefix(e.Key, "/c/.") {
				kind, _ := object["kind"].(string)
				specs[kind] = append(specs[kind], object["spec"], object["effective"])

				// Servers register the fields of a namespace's intent like those of a kind.
				if status, ok := object["status"].(map[string]any); ok && kind == "Namespace" {
					specs["NamespaceIntent"] = append(specs["NamespaceIntent"], status["intent"])
				}
			}
		}

		var registered map[string]wire.Fields

		err := json.Unmarshal(a.ListEntries(t, "/c/.fields/")[0].Value, &registered)
		if err != nil || len(registered["App"]) == 0 {
			t.Fatalf("the registered fields are %v (error %v), want those of apps among them", registered, err)
		}

		for kind, fields := range registered {
			for _, path := range listUnset(kind, fields, specs[kind]) {
				if !slices.Contains(neverStored, path) {
					t.Errorf("no object sets %s", path)
				}
			}
		}
	})
}

// listUnset returns the paths of the fields that none of the values has, without the fields below them.
func listUnset(path string, fields wire.Fields, values []any) (unset []string) {
	if len(values) == 0 {
		return []string{path}
	}

	for name, below := range fields {
		var found []any

		for _, value := range values {
			list, _ := value.([]any)
			found = append(found, list...)

			object, _ := value.(map[string]any)
			for key, member := range object {
				if name == "*" || name == key {
					found = append(found, member)
				}
			}
		}

		unset = append(unset, listUnset(path+"."+name, below, found)...)
	}

	return unset
}

func TestDecodeFindsLosses(t *testing.T) {
	type record struct {
		Name  string  `json:"name"`
		Share float32 `json:"share,omitempty"`
		Ports []struct {
			Port int `json:"port"`
		} `json:"ports"`
	}

	for name, c := range map[string]struct{ stored, want string }{
		"a new field":         {`{"name":"web"}`, ""},
		"a renamed field":     {`{"ports":[{"number":80}]}`, ".ports[0].number is unknown"},
		"another case":        {`{"Name":"web"}`, ".Name is unknown"},
		"another type":        {`{"name":true}`, "cannot unmarshal bool"},
		"a rounded value":     {`{"share":16777217}`, "as 16777216, want 16777217"},
		"a zero that is lost": {`{"share":0}`, ".share is unknown, or is dropped"},
	} {
		t.Run(name, func(t *testing.T) {
			err := decodeWithoutLoss([]byte(c.stored), new(record))
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("got the error %v, want %q", err, c.want)
			}
		})
	}
}
