package state

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// TestServedAsStored: the body of an object is what the store has, with the revision, also if
// another writer has encoded it differently.
func TestServedAsStored(t *testing.T) {
	key := Configs.Key("default", "a")
	const meta = `"meta":{"name":"a","namespace":"default"}`
	for stored, want := range map[string]string{
		`{"kind":"Config",` + meta + `,"spec":{"data":{"a":"}"}},"effective":{"data":{}},"status":{}}`: `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"spec":{"data":{"a":"}"}},"effective":{"data":{}},"status":{}}`,
		`{"kind":"Config",` + meta + `,"spec":{}}`:                                                     `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"spec":{}}`,
		`{"kind":"Config",` + meta + `,"later":{},"spec":{}}`:                                          `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"later":{},"spec":{}}`,
		`{"kind":"Config",` + meta + `,"spec":{},"later":{}}`:                                          `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"spec":{}}`,
		`{"kind":"Config",` + meta + `,"status":{},"spec":{}}`:                                         `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"spec":{},"status":{}}`,
		`{"kind":"Config","meta":{},"spec":{}}`:                                                        `{"kind":"Config","meta":{"revision":7,"name":""},"spec":{}}`,
		`{"kind":"Config","meta":{"name":"a","namespace":"default","revision":6},"spec":{}}`:           `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"spec":{}}`,
		` { "spec":{}, ` + meta + `} `:                                                                 `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"},"spec":{}}`,
	} {
		o, err := Decode(store.Entry{Key: key, Value: []byte(stored), Revision: 7})
		if err != nil {
			t.Errorf("%s: %v", stored, err)
			continue
		}

		if string(o.Body) != want || string(o.Value) != "" {
			t.Errorf("%s is served as\n%s, want\n%s", stored, o.Body, want)
		}

		typed, err := o.Typed()
		if err != nil || typed.GetMeta().Revision != 7 || typed.GetMeta().Name != o.Meta.Name {
			t.Errorf("%s: %+v, %v", stored, typed, err)
		}
	}
}
