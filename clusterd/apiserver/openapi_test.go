package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http/httptest"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

var update = flag.Bool("update", false, "rewrite golden files")

// TestOpenAPIIsCurrent checks that openapi.json is up to date. To update it, run
// go test ./clusterd/apiserver -run OpenAPI -update
func TestOpenAPIIsCurrent(t *testing.T) {
	got, err := OpenAPI()
	if err != nil {
		t.Fatal(err)
	}

	const file = "openapi.json"
	if *update {
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(file)
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("%s is out of date (%v): run go test ./clusterd/apiserver -run OpenAPI -update", file, err)
	}

	var doc struct {
		Paths      map[string]map[string]struct{ OperationID string }
		Components struct{ Schemas map[string]json.RawMessage }
	}
	if err := json.Unmarshal(got, &doc); err != nil {
		t.Fatal(err)
	}

	seen := map[string]bool{}
	for path, ops := range doc.Paths {
		for method, op := range ops {
			if op.OperationID == "" || seen[op.OperationID] {
				t.Errorf("%s %s has no unique operation ID: %q", method, path, op.OperationID)
			}

			seen[op.OperationID] = true
		}
	}

	for name := range doc.Components.Schemas {
		if !regexp.MustCompile(`^[A-Za-z0-9]+$`).MatchString(name) {
			t.Errorf("schema name %q has special characters", name)
		}
	}

	for _, ref := range regexp.MustCompile(`#/components/schemas/(\w+)`).FindAllSubmatch(got, -1) {
		if doc.Components.Schemas[string(ref[1])] == nil {
			t.Errorf("referenced schema %s does not exist", ref[0])
		}
	}
}

// TestResponsesMatchOpenAPI sends requests to all routes and checks the responses against the
// OpenAPI document.
func TestResponsesMatchOpenAPI(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		doc := s.describe()

		send := func(method, pattern, path, body string, header ...string) {
			t.Helper()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body))
			for i := 0; i < len(header); i += 2 {
				r.Header.Set(header[i], header[i+1])
			}

			if strings.Contains(path, "watch=true") {
				time.AfterFunc(reviewInterval+time.Second, cancel)
			}

			w := httptest.NewRecorder()
			s.InProcess(system).ServeHTTP(w, r)

			if err := checkResponse(doc, pattern, method, w); err != nil {
				t.Errorf("%s %s: %d %s: %v", method, path, w.Code, w.Body, err)
			}
		}
		tested := map[string]bool{}
		for _, k := range api.Kinds {
			i := k.Info()
			all := "/v1/" + i.Plural
			one := "/v1/" + i.Plural + "/{name}"
			if i.Scope == api.Namespaced {
				one = "/v1/namespaces/{namespace}/" + i.Plural + "/{name}"
			}

			path := strings.NewReplacer("{namespace}", "default", "{name}", sampleName).Replace(one)

			spec := sample(i)
			if i.Name == api.EventRings.Name {
				spec = `{"subject":{"kind":"Node","name":"w1"}}`
			}

			var whole struct{ Status json.RawMessage }
			if b, err := json.Marshal(k.New()); err != nil || json.Unmarshal(b, &whole) != nil {
				t.Fatal(err)
			}

			status := `{"status":` + string(whole.Status) + `}`
			tested[all] = true
			tested[one] = true
			tested[one+"/status"] = true

			send("GET", one, path, "")
			send("PUT", one, path, `{"spec":{"bogus":1}}`)
			send("PUT", one, path, `{"meta":{"labels":{"team":"a"}},"spec":`+spec+`}`, "If-None-Match", "*")
			send("PUT", one, path, `{"spec":`+spec+`}`, "If-None-Match", "*")
			send("PUT", one, path, `{"spec":`+spec+`}`, "If-Match", "7")
			send("PUT", one, path, `{"spec":`+spec+`}`)
			send("GET", one, path, "")
			send("GET", all, all+"?limit=1", "")
			send("GET", all, all+"?watch=true", "")
			send("GET", all, all+"?bogus=1", "")
			send("PUT", one+"/status", path+"/status", status)

			for _, part := range i.Parts {
				tested[one+"/"+part] = true
				send("PUT", one+"/"+part, path+"/"+part, status)
			}

			send("DELETE", one, path, "")
			send("DELETE", one, path+"?final=true", "")
		}

		for pattern, item := range doc.Paths {
			path := strings.NewReplacer("{namespace}", "default", "{name}", sampleName).Replace(pattern)
			switch {
			case tested[pattern]:
			case item.Get != nil:
				send("GET", pattern, path, "")
			case item.Post != nil:
				send("POST", pattern, path, `{}`)
			}
		}

		send("POST", "/v1/batch", "/v1/batch",
			`{"writes":[{"create":{"kind":"Namespace","meta":{"name":"shop"},"spec":{}}}]}`)
		send("POST", "/v1/events", "/v1/events",
			`{"subject":{"kind":"Node","name":"w1"},"event":{"reason":"tried","message":"once"}}`)
	})
}

// checkResponse returns an error if a response does not match the OpenAPI document.
func checkResponse(doc *huma.OpenAPI, pattern, method string, w *httptest.ResponseRecorder) error {
	item := doc.Paths[pattern]
	if item == nil {
		return errors.New("the document does not have this path")
	}

	op := map[string]*huma.Operation{"GET": item.Get, "PUT": item.Put, "POST": item.Post, "DELETE": item.Delete}[method]
	if op == nil {
		return errors.New("the document does not have this method")
	}

	response := op.Responses[strconv.Itoa(w.Code)]
	if response == nil && w.Code >= 400 {
		response = op.Responses["default"]
	}

	if response == nil {
		return errors.New("the document does not have this status")
	}

	for name := range response.Headers {
		if w.Header().Get(name) == "" {
			return fmt.Errorf("the header %s is missing", name)
		}
	}

	if w.Body.Len() == 0 {
		return nil
	}

	media, _, _ := strings.Cut(w.Header().Get("Content-Type"), ";")
	content := response.Content[media]
	if content == nil {
		return fmt.Errorf("the document does not have the media type %q", media)
	}

	if content.Schema == nil {
		return nil
	}

	content.Schema.PrecomputeMessages()

	for d := json.NewDecoder(w.Body); d.More(); {
		var v any
		if err := d.Decode(&v); err != nil {
			return err
		}

		var found huma.ValidateResult
		huma.Validate(
			doc.Components.Schemas, content.Schema, huma.NewPathBuffer(nil, 0), huma.ModeReadFromServer, v, &found,
		)

		if len(found.Errors) > 0 {
			return errors.Join(found.Errors...)
		}
	}

	return nil
}
