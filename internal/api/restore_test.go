package api

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

func TestRestoreSpec(t *testing.T) {
	const everywhere = `{"image":"IMAGE","secrets":{"A":"db/a@VERSION"},"files":{"/a":{"secret":"db/a@VERSION"}},` +
		`"mounts":{"/tls":{"secret":"tls@VERSION"}},"init":[{"name":"i","secrets":{"A":"db/a@VERSION"}}],` +
		`"sidecars":{"s":{"files":{"/a":{"secret":"db/a@VERSION"}}}}}`

	fill := func(image, version string) string {
		return strings.NewReplacer("IMAGE", image, "VERSION", version).Replace(everywhere)
	}

	cases := map[string]struct {
		earlier, current, want string
		findVersion            func(ContentUse) string
	}{
		"code and configs go back as they were written": {
			earlier: `{"image":"a","cpu":0.50,"ports":{"http":80},"configs":{"C":"web/c@1"}}`,
			current: `{"image":"b","configs":{"C":"web/c@2"}}`,
			want:    `{"image":"a","cpu":0.50,"ports":{"http":80},"configs":{"C":"web/c@1"}}`,
		},
		"new protections stay": {
			earlier: `{"image":"a","access":{"from":["api","intern"]}}`,
			current: `{"image":"b","access":{"from":[]},"deletion_protection":true}`,
			want:    `{"image":"a","access":{"from":[]},"deletion_protection":true}`,
		},
		"removed rules stay removed": {
			earlier: `{"image":"a","access":{"from":["api"]}}`,
			current: `{"image":"b"}`,
			want:    `{"image":"a"}`,
		},
		"versions of secrets stay in every field": {
			earlier: fill("a", "1"),
			current: fill("b", "2"),
			want:    fill("a", "2"),
		},
		"a renamed variable goes back with the new version": {
			earlier: `{"secrets":{"OLD":"db/a@1"}}`,
			current: `{"secrets":{"NEW":"db/a@2"}}`,
			want:    `{"secrets":{"OLD":"db/a@2"}}`,
		},
		"a reference by name stays one": {
			earlier: `{"secrets":{"A":"db/a"}}`,
			current: `{"secrets":{"A":"db/a@2"}}`,
			want:    `{"secrets":{"A":"db/a"}}`,
		},
		"a key that is no longer used follows its secret": {
			earlier: `{"secrets":{"A":"db/a@1"},"mounts":{"/db":{"secret":"db@1"}}}`,
			current: `{"configs":{"A":"db/a@2"}}`,
			want:    `{"secrets":{"A":"db/a"},"mounts":{"/db":{"secret":"db"}}}`,
		},
		"a key that is no longer used gets the current version": {
			earlier:     `{"secrets":{"A":"db/a@1"}}`,
			current:     `{}`,
			want:        `{"secrets":{"A":"db/a@3"}}`,
			findVersion: func(ContentUse) string { return "3" },
		},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			restored, err := RestoreSpec(json.RawMessage(c.earlier), json.RawMessage(c.current), c.findVersion)
			if err != nil {
				t.Fatal(err)
			}

			got, _ := decodeFields(restored)
			if want, _ := decodeFields(json.RawMessage(c.want)); !reflect.DeepEqual(got, want) {
				t.Errorf("got %s, want %s", restored, c.want)
			}
		})
	}
}

func TestPinConfigs(t *testing.T) {
	const spec = `{"configs":{"A":"web/aPIN","B":"web/b@2","C":"other/c"},"secrets":{"A":"web/a"},` +
		`"files":{"/a":{"config":"web/aPIN"}},"mounts":{"/m":{"config":"webPIN","secret":"web"}},` +
		`"init":[{"configs":{"A":"web/aPIN"}}],"sidecars":{"s":{"files":{"/a":{"config":"web/aPIN"}}}}}`

	versions := map[string]string{"config/web": "1", "secret/web": "3"}

	pinned, err := PinConfigs([]byte(strings.ReplaceAll(spec, "PIN", "")), versions)
	got, _ := decodeFields(pinned)
	want, _ := decodeFields([]byte(strings.ReplaceAll(spec, "PIN", "@1")))

	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
}
