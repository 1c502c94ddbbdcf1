package state

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// TestServedAsStored checks that the body of an object is what the store has, with the revision, also if
// another writer has encoded it differently.
func TestServedAsStored(t *testing.T) {
	const (
		meta     = `"meta":{"name":"a","namespace":"default"}`
		stored   = `{"kind":"Config",` + meta
		served   = `{"kind":"Config","meta":{"revision":7,"name":"a","namespace":"default"}`
		sections = `,"spec":{"data":{"a":"}"}},"effective":{"data":{}},"status":{}}`
	)

	for name, tc := range map[string]struct{ stored, want string }{
		"all sections":                  {stored + sections, served + sections},
		"only a spec":                   {stored + `,"spec":{}}`, served + `,"spec":{}}`},
		"unknown field before the spec": {stored + `,"later":{},"spec":{}}`, served + `,"later":{},"spec":{}}`},
		"unknown field after the spec":  {stored + `,"spec":{},"later":{}}`, served + `,"spec":{}}`},
		"sections in another order":     {stored + `,"status":{},"spec":{}}`, served + `,"spec":{},"status":{}}`},
		"white space, and no kind":      {` { "spec":{}, ` + meta + `} `, served + `,"spec":{}}`},
		"empty meta": {
			`{"kind":"Config","meta":{},"spec":{}}`,
			`{"kind":"Config","meta":{"revision":7,"name":""},"spec":{}}`,
		},
		"stored revision": {
			`{"kind":"Config","meta":{"name":"a","namespace":"default","revision":6},"spec":{}}`,
			served + `,"spec":{}}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			o, err := Decode(store.Entry{Key: Configs.Key("default", "a"), Value: []byte(tc.stored), Revision: 7})
			if err != nil {
				t.Fatal(err)
			}

			if string(o.Body) != tc.want || len(o.Value) > 0 {
				t.Errorf("got the body\n%s and the value %q, want no value and\n%s", o.Body, o.Value, tc.want)
			}

			typed, err := o.Typed()
			if err != nil || typed.GetMeta().Revision != 7 || typed.GetMeta().Name != o.Meta.Name {
				t.Errorf("got %+v (error %v), want the name %q at revision 7", typed, err, o.Meta.Name)
			}
		})
	}
}
