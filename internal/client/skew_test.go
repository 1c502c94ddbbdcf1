package client

import (
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// fill sets v and all its fields to non-zero values.
func fill(v reflect.Value, depth int) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), depth)
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			v.Set(reflect.ValueOf(time.Unix(1, 0).UTC()))
			return
		}

		for i := range v.NumField() {
			if v.Field(i).CanSet() {
				fill(v.Field(i), depth)
			}
		}
	case reflect.Map:
		if depth == 0 {
			return
		}

		k := reflect.New(v.Type().Key()).Elem()
		e := reflect.New(v.Type().Elem()).Elem()
		fill(k, depth-1)
		fill(e, depth-1)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(k, e)
	case reflect.Slice:
		if v.Type() == reflect.TypeFor[json.RawMessage]() {
			v.SetBytes([]byte("{}"))
		} else if depth > 0 {
			e := reflect.New(v.Type().Elem()).Elem()
			fill(e, depth-1)
			v.Set(reflect.Append(v, e))
		}
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(1)
	case reflect.Float32, reflect.Float64:
		v.SetFloat(1)
	}
}

// addFields adds a field of a later version to each object in raw, the JSON of a t, and
// counts them.
func addFields(raw []byte, t reflect.Type, n *int) json.RawMessage {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	isCollection := len(raw) > 0 && strings.ContainsRune("{[", rune(raw[0]))

	switch {
	case !isCollection || t == reflect.TypeFor[json.RawMessage]():
		return raw
	case raw[0] == '[':
		var all []json.RawMessage
		_ = json.Unmarshal(raw, &all)
		for i := range all {
			all[i] = addFields(all[i], t.Elem(), n)
		}

		b, _ := json.Marshal(all)

		return b
	}

	var all map[string]json.RawMessage
	_ = json.Unmarshal(raw, &all)
	if t.Kind() == reflect.Map {
		for k := range all {
			all[k] = addFields(all[k], t.Elem(), n)
		}
	} else {
		for _, f := range reflect.VisibleFields(t) {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); all[name] != nil {
				all[name] = addFields(all[name], f.Type, n)
			}
		}

		all["later"] = json.RawMessage(`{"it":[1,"is"]}`)
		*n++
	}

	b, _ := json.Marshal(all)

	return b
}

// answerWith returns the client of a server with one fixed response.
func answerWith(body []byte) *Client {
	return InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(body) }))
}

// listObjects returns the objects in an answer.
func listObjects(answer any) []api.Any {
	switch answer := answer.(type) {
	case api.Any:
		return []api.Any{answer}
	case *api.List[*api.Pod]:
		return []api.Any{answer.Items[0]}
	}

	return nil
}

// TestNoWriteRemovesAnUnknownField tries each write that is based on a read.
func TestNoWriteRemovesAnUnknownField(t *testing.T) {
	for section, want := range map[string]string{
		`"spec":{"quota":{"later":0}}`: "a change would remove a setting: " +
			"clusterd 0.1.0 does not know spec.quota.later, and the servers have 0.2.0: upgrade clusterd",
		`"spec":{},"effective":{"later":1},"status":{"later":1}`: "<nil>",
	} {
		c := InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(api.HeaderVersion, "0.2.0")
			fmt.Fprint(w, `{"meta":{"name":"shop"},`+section+`}`)
		}))
		c.userAgent = "clusterd/0.1.0 (linux)"

		ctx := t.Context()
		namespaces := Edit(c, api.Namespaces)
		declared := &api.Namespace{Meta: api.Meta{Name: "shop"}}

		read, err := namespaces.Get(ctx, "", "shop")
		if err != nil {
			t.Fatal(err)
		}

		for name, write := range map[string]func() (*api.Namespace, error){
			"Put":            func() (*api.Namespace, error) { return namespaces.Put(ctx, read) },
			"Replace":        func() (*api.Namespace, error) { return namespaces.Replace(ctx, read, 1) },
			"ReplaceClaimed": func() (*api.Namespace, error) { return namespaces.ReplaceClaimed(ctx, declared, &read.Meta) },
			"Adopt":          func() (*api.Namespace, error) { return namespaces.Adopt(ctx, declared, &read.Meta) },
		} {
			if _, err := write(); fmt.Sprint(err) != want {
				t.Errorf("%s after a read of %s: got %v, want %s", name, section, err, want)
			}
		}
	}
}

// TestUnknownFieldsAreReadAndNotOverwritten checks that additional fields of a newer server only mark the decoded
// object, which then cannot be written, and that unknown enum values do not break tables.
func TestUnknownFieldsAreReadAndNotOverwritten(t *testing.T) {
	answers := map[string]any{
		"problem":   &api.Error{},
		"batch":     &api.BatchAnswer{},
		"drained":   &api.DrainedAnswer{},
		"lease":     &api.LeaseAnswer{},
		"version":   &api.ContentVersion{},
		"usage":     &api.UsageAnswer{},
		"machines":  &api.NodeUsages{},
		"problems":  &api.RecordedProblems{},
		"series":    &api.Series{},
		"demand":    &api.DemandAnswer{},
		"responses": &api.ResponsesAnswer{},
		"images":    &api.NodeImages{},
		"progress":  &api.ImageProgress{},
		"why":       &api.Explanation{},
		"plan":      &api.WritePlan{},
		"keys":      &api.Keys{},
		"rebalance": &api.Rebalance{},
		"pods":      &api.List[*api.Pod]{},
	}

	for _, k := range api.Kinds {
		answers[k.Info().Plural+"/x"] = k.New()
	}

	for path, empty := range answers {
		t.Run(path, func(t *testing.T) {
			of := reflect.TypeOf(empty)
			full := reflect.New(of.Elem())
			fill(full.Elem(), 4)

			today, err := json.Marshal(full.Interface())
			if err != nil {
				t.Fatal(err)
			}

			more := 0
			later := addFields(today, of, &more)
			was := reflect.New(of.Elem()).Interface()
			is := reflect.New(of.Elem()).Interface()

			if err := json.Unmarshal(today, was); err != nil {
				t.Fatal(err)
			}

			err = answerWith(later).Call(t.Context(), http.MethodGet, "/v1/"+path, nil, nil, is)
			for _, o := range listObjects(is) {
				if unknown := o.GetMeta().Unknown; o.GetMeta().CheckSpecIsKnown() == nil {
					t.Errorf("got the unknown field %+v, want one of the spec", unknown)
				}
			}

			for _, o := range append(listObjects(is), listObjects(was)...) {
				o.GetMeta().Unknown = nil
			}

			if err != nil || more == 0 || !reflect.DeepEqual(was, is) {
				t.Errorf("with %d more fields: got (%v)\n%+v\nwant\n%+v", more, err, is, was)
			}

			if o, ok := is.(api.Any); ok {
				k, err := api.Lookup(strings.TrimSuffix(path, "/x"))
				if err != nil || len(k.Row(o, true)) != len(k.Header(true)) {
					t.Errorf("the table row is %q (%v), want one cell per column", k.Row(o, true), err)
				}
			}
		})
	}
}

// TestWatchSkipsUnknownEvents checks that a watch skips events of types that only newer
// clients know.
func TestWatchSkipsUnknownEvents(t *testing.T) {
	const pod = `"object":{"kind":"Pod","meta":{"name":"web","later":1},"later":{}}`

	lines := []string{
		`{"type":"hint","revision":3}`,
		`{"type":"moved",` + pod + `,"revision":4}`,
		`{"type":"put",` + pod + `,"revision":5,"later":1}`,
		`{"type":"put","revision":6}`,
		`{"type":"bookmark","revision":7,"later":1}`,
		`{"type":"delete",` + pod + `,"revision":8}`,
	}

	var got []string
	for ev, err := range Watch(t.Context(), Of(answerWith([]byte(strings.Join(lines, "\n"))), api.Pods), "", nil, 1) {
		if err != nil {
			got = append(got, err.Error())
			break
		}

		got = append(got, fmt.Sprint(ev.Type, ev.Revision, ev.Object != nil && ev.Object.Meta.Name == "web"))
	}

	want := []string{"put5 true", "bookmark7 false", "delete8 true", "watch of pods ended"}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestPutPartSendsOnlyThatPart checks that PutPart omits the rest of the status, which an
// older server might not know.
func TestPutPartSendsOnlyThatPart(t *testing.T) {
	for part, want := range map[string]string{"health": `{"health":{"verdict":"ready"}}`, "off": `{}`} {
		t.Run(part, func(t *testing.T) {
			var sent struct {
				Kind   string
				Meta   api.Meta
				Status json.RawMessage
			}

			c := InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if err := json.NewDecoder(r.Body).Decode(&sent); err != nil || r.URL.Path != "/v1/nodes/w1/"+part {
					t.Errorf("got a request for %s (%v), want JSON for /v1/nodes/w1/%s", r.URL.Path, err, part)
				}

				fmt.Fprint(w, "{}")
			}))
			n := &api.Node{
				Meta:   api.Meta{Name: "w1", UID: "u"},
				Status: api.NodeStatus{Address: "10.0.0.1", Health: api.NodeHealth{Verdict: api.VerdictReady}},
			}

			if _, err := Of(c, api.Nodes).PutPart(t.Context(), n, part); err != nil {
				t.Fatal(err)
			}

			if string(sent.Status) != want || sent.Kind != "Node" || sent.Meta.UID != "u" {
				t.Errorf("sent %+v with status %s, want node u with %s", sent, sent.Status, want)
			}
		})
	}
}
