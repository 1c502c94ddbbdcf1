package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/changes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// listChanges returns the response to GET /v1/changes for a token, or for ann without one. A change
// is a line such as "update app/default/web by user:ann: image nginx:1 -> nginx:2".
func listChanges(t *testing.T, s *Server, token, query string) (lines []string, next string) {
	t.Helper()

	code, body := call(s, ann, "GET", "/v1/changes"+query, "")
	if token != "" {
		w := attempt{method: "GET", path: "/v1/changes" + query}.send(s, token)
		code = w.Code
		body = w.Body.String()
	}

	var got api.RecordedChanges
	if err := json.Unmarshal([]byte(body), &got); err != nil || code != 200 {
		t.Fatalf("changes %s: got %d %s, want 200 and a list", query, code, body)
	}

	for _, c := range got.Items {
		line := fmt.Sprintf("%s %s by %s", c.Verb, c.Object, c.By)
		for i, f := range c.Fields {
			separator := ","
			if i == 0 {
				separator = ":"
			}

			line += fmt.Sprintf("%s %s %s -> %s", separator, f.Path, f.Old, f.New)
		}

		if c.Session != nil {
			line += " " + string(state.Marshal(c.Session))
		}

		if c.More > 0 {
			line += fmt.Sprintf(" and %d more", c.More)
		}

		lines = append(lines, line)
	}

	return lines, got.Continue
}

// TestChanges makes a change of each type, and checks what is recorded.
func TestChanges(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const ns = "/v1/namespaces/default"
		hash := strings.Repeat("0", 64)
		for _, step := range []struct {
			method, path, body string
			want               string // the recorded change, or "" for none
		}{
			{
				"PUT",
				ns + "/apps/web",
				`{"spec":{"image":"nginx:1","env":{"A":"1"}}}`,
				"create app/default/web by user:ann",
			},
			{"PUT", ns + "/apps/web", `{"spec":{"image":"nginx:1","env":{"A":"1"}}}`, ""},
			{"PUT", ns + "/apps/web?dry_run=true", `{"spec":{"image":"nginx:9"}}`, ""},
			{
				"PUT",
				ns + "/apps/web",
				`{"meta":{"labels":{"team":"shop"}},"spec":{"image":"nginx:2","replicas":2,"env":{"A":"` +
					strings.Repeat("é", 300) + `"}}}`,
				"update app/default/web by user:ann: env.A 1 -> " + strings.Repeat("é", 98) +
					"…, image nginx:1 -> nginx:2, replicas  -> 2, labels.team  -> shop",
			},
			{"PUT", ns + "/apps/web/status", `{"status":{"desired":1}}`, ""},
			{
				"PUT",
				ns + "/apps/web/intent",
				`{"status":{"intent":{"restart":"2026-01-01T00:00:00Z"}}}`,
				"restart app/default/web by user:ann",
			},
			{
				"PUT",
				ns + "/apps/web/intent",
				`{"status":{"intent":{"restart":"2026-01-01T00:00:00Z","promote":3}}}`,
				"promote app/default/web by user:ann",
			},
			{
				"PUT",
				ns + "/apps/web/intent",
				`{"status":{"intent":{"restart":"2026-01-01T00:00:00Z","promote":3,"abort":4}}}`,
				"abort app/default/web by user:ann",
			},
			{"DELETE", ns + "/apps/web", ``, "delete app/default/web by user:ann"},
			{"DELETE", ns + "/apps/web?final=true", ``, ""},
			{"PUT", ns + "/jobs/report", `{"spec":{"image":"report:1"}}`, "create job/default/report by user:ann"},
			{
				"PUT",
				ns + "/jobs/report/intent",
				`{"status":{"intent":{"run":"m1"}}}`,
				"run job/default/report by user:ann",
			},
			{
				"PUT",
				ns + "/secrets/db",
				`{"spec":{"data":{"url":"` + cred + `"}}}`,
				"create secret/default/db by user:ann",
			},
			{
				"PUT",
				ns + "/volumes/data",
				`{"spec":{"size":"1Gi","deletion_protection":true}}`,
				"create volume/default/data by user:ann",
			},
			{"DELETE", ns + "/volumes/data/protection", ``, "unprotect volume/default/data by user:ann"},
			{"PUT", ns + "/pods/one", `{"spec":{"image":"nginx:1"}}`, ""},
			{"PUT", "/v1/namespaces/shop", `{"spec":{}}`, "create namespace/shop by user:ann"},
			{"DELETE", "/v1/namespaces/shop", ``, "delete namespace/shop by user:ann"},
			{"DELETE", "/v1/namespaces/shop/deletion", ``, "undelete namespace/shop by user:ann"},
			{"PUT", "/v1/nodes/w1", `{"spec":{}}`, "create node/w1 by user:ann"},
			{
				"PUT",
				"/v1/nodes/w1/off",
				`{"status":{"off":{"since":"2026-01-01T00:00:00Z"}}}`,
				"confirm_off node/w1 by user:ann",
			},
			{
				"PUT",
				"/v1/tokens/ci",
				`{"spec":{"roles":["admin"],"hash":"` + hash + `"}}`,
				`create token/ci by user:ann: roles  -> ["admin"]`,
			},
			{
				"PUT",
				"/v1/tokens/ci",
				`{"spec":{"roles":["admin"],"description":"CI","hash":"` + strings.Repeat("1", 64) + `"}}`,
				"update token/ci by user:ann: description  -> CI",
			},
			{"DELETE", "/v1/tokens/ci", ``, `delete token/ci by user:ann: roles ["admin"] -> `},
			{
				"PUT",
				"/v1/roles/shell",
				`{"spec":{"rules":{"a":{"kinds":["nodes"],"verbs":["read"]}}}}`,
				`create role/shell by user:ann: rules  -> {"a":{"kinds":["nodes"],"verbs":["read"]}}`,
			},
		} {
			before, _ := listChanges(t, s, "", "")
			time.Sleep(time.Second)

			code, got := call(s, ann, step.method, step.path, step.body)
			after, _ := listChanges(t, s, "", "")
			recorded := strings.Join(after[:len(after)-len(before)], "\n")
			if code >= 300 || recorded != step.want {
				t.Errorf("%s %s %s: %d %s\nrecorded %q\nwant     %q",
					step.method, step.path, step.body, code, got, recorded, step.want)
			}
		}

		call(s, ann, "PUT", ns+"/secrets/db", `{"spec":{"data":{"url":"`+cred+`2"}}}`)

		p, err := s.store.List(t.Context(), store.Range{Prefix: changes.Prefix})
		if err != nil || len(p.Entries) == 0 {
			t.Fatalf("the store has %d records (%v)", len(p.Entries), err)
		}

		for _, e := range p.Entries {
			if strings.Contains(string(e.Value), cred) || strings.Contains(string(e.Value), hash) {
				t.Errorf("a record contains a secret: %s", e.Value)
			}

			if s.cache.Current().Get(e.Key) != nil {
				t.Errorf("the cache has the record %s", e.Key)
			}
		}

		// The cluster's own writes are not recorded, except for automatic rollbacks.
		call(s, ann, "PUT", ns+"/apps/web", `{"spec":{"image":"nginx:2"}}`)
		before, _ := listChanges(t, s, "", "")
		put(t, s, ns+"/apps/other", `{"spec":{"image":"nginx:1"}}`, 201)
		put(t, s, ns+"/apps/web/status", `{"status":{"desired":1}}`, 200)
		put(t, s, ns+"/apps/web", `{"spec":{"image":"nginx:1"}}`, 200)

		after, _ := listChanges(t, s, "", "")
		want := []string{"rollback app/default/web by system:test: image nginx:2 -> nginx:1"}
		if !slices.Equal(after[:len(after)-len(before)], want) {
			t.Errorf("writes of the system: recorded %q, want %q", after[:len(after)-len(before)], want)
		}
	})
}

// TestChangesOfRun checks that the changes of one batch have the program and the run that made them,
// the revision of the batch, and a limited size. A repeated request is recorded once.
func TestChangesOfRun(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		env := map[string]string{}
		for i := range 60 {
			env[fmt.Sprintf("V%02d", i)] = "x"
		}

		call(s, ann, "PUT", "/v1/namespaces/default/apps/web", `{"spec":{"image":"nginx:1"}}`)

		spec := must(json.Marshal(map[string]any{"image": "nginx:1", "env": env}))(t)
		body := `{"writes":[{"put":{"kind":"App","meta":{"name":"web","namespace":"default"},"spec":` + string(spec) +
			`}},{"create":{"kind":"Namespace","meta":{"name":"shop"},"spec":{}}}]}`
		var answer api.BatchAnswer
		for range 2 {
			code, got := call(
				s, ann, "POST", "/v1/batch", body, "User-Agent", "terraform-provider-clusterd/0.1.0 (linux)",
				api.HeaderOrigin, "run=7", api.HeaderRequestID, "once",
			)
			if err := json.Unmarshal([]byte(got), &answer); err != nil || code != 200 {
				t.Fatalf("batch: got %d %s, want 200", code, got)
			}
		}

		_, raw := call(s, ann, "GET", "/v1/changes", "")
		var got api.RecordedChanges
		if err := json.Unmarshal([]byte(raw), &got); err != nil || len(got.Items) != 3 {
			t.Fatalf("got %s, want three changes", raw)
		}

		for _, c := range got.Items[:2] {
			if c.Revision != answer.Revision || c.Program != "terraform-provider-clusterd/0.1.0" || c.Origin == nil ||
				c.Origin.Run != "7" || time.Since(c.At) > time.Second {
				t.Errorf("got the change %+v, want revision %d, the program and its run", c, answer.Revision)
			}
		}

		if web := got.Items[0]; len(web.Fields) != 50 || web.More != 10 {
			t.Errorf("got %d changed fields and %d more, want 50 and 10", len(web.Fields), web.More)
		}
	})
}

// TestChangesOfLargeBatch checks that the record of a batch has a limited size, and still lists all objects.
func TestChangesOfLargeBatch(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")

	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const objects, fields = 100, 40
		for _, value := range []string{"a", "b"} {
			data := map[string]string{}
			for i := range fields {
				data[fmt.Sprintf("%s%02d", strings.Repeat("k", 200), i)] = strings.Repeat(value, 200)
			}

			spec := must(json.Marshal(map[string]any{"data": data}))(t)
			writes := make([]string, objects)
			for i := range writes {
				writes[i] = fmt.Sprintf(
					`{"put":{"kind":"Config","meta":{"name":"c%d","namespace":"default"},"spec":%s}}`,
					i, spec,
				)
			}

			code, got := call(s, ann, "POST", "/v1/batch", `{"writes":[`+strings.Join(writes, ",")+`]}`)
			if code != 200 {
				t.Fatalf("batch: got %d %s, want 200", code, got)
			}

			time.Sleep(time.Second) // records of the same millisecond have no order
		}

		p, err := s.store.List(t.Context(), store.Range{Prefix: changes.Prefix, Limit: 1})
		if err != nil || len(p.Entries) != 1 || len(p.Entries[0].Value) > 200<<10 {
			t.Fatalf("the record has %d bytes, want at most 200 KiB (%v)", len(p.Entries[0].Value), err)
		}

		_, raw := call(s, ann, "GET", "/v1/changes?limit=1", "")
		var got api.RecordedChanges
		if err := json.Unmarshal([]byte(raw), &got); err != nil || len(got.Items) != objects {
			t.Fatalf("got %d changes, want %d (%v)", len(got.Items), objects, err)
		}

		for _, c := range got.Items {
			if c.Verb != api.ChangeUpdate || len(c.Fields)+c.More != fields {
				t.Errorf("%s %s has %d fields and %d more, want %d together",
					c.Verb, c.Object, len(c.Fields), c.More, fields)
			}
		}
	})
}

// TestChangesFilters checks the parameters of GET /v1/changes, and that callers get only the changes
// of objects that they may read, also after the objects were deleted.
func TestChangesFilters(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, path := range []string{
			"/v1/namespaces/shop",
			"/v1/namespaces/shop/apps/web",
			"/v1/namespaces/shop/configs/web",
			"/v1/namespaces/default/apps/web",
			"/v1/namespaces/default/apps/api",
		} {
			body := `{"spec":{"image":"nginx:1"}}`
			if !strings.Contains(path, "/apps/") {
				body = `{"spec":{}}`
			}

			if strings.Contains(path, "/configs/") {
				body = `{"spec":{"data":{"a":"b"}}}`
			}

			if code, got := call(s, ann, "PUT", path, body); code != 201 {
				t.Fatalf("PUT %s: got %d %s, want 201", path, code, got)
			}

			time.Sleep(time.Hour)
		}

		call(s, ann, "DELETE", "/v1/namespaces/shop/configs/web", "")

		reader := must(createToken(s, "reader", []api.Rule{rule("shop", "apps", "read")}))(t)
		writer := must(createToken(s, "writer", []api.Rule{rule("*", "*", "write")}))(t)
		auditor := must(createToken(s, "auditor", []api.Rule{rule("*", "configs namespaces", "read")}))(t)
		for _, test := range []struct{ token, query, want string }{
			{"", "", "config/shop/web app/default/api app/default/web config/shop/web app/shop/web namespace/shop"},
			{"", "?namespace=shop", "config/shop/web config/shop/web app/shop/web namespace/shop"},
			{"", "?kind=app&name=web", "app/default/web app/shop/web"},
			{"", "?since=90m", "config/shop/web app/default/api"},
			{
				"",
				"?since=" + time.Now().Add(-150*time.Minute).UTC().Format(time.RFC3339),
				"config/shop/web app/default/api app/default/web",
			},
			{"", "?limit=2", "config/shop/web app/default/api"},
			{reader, "", "app/shop/web"},
			{reader, "?namespace=default", ""},
			{writer, "", ""},
			{auditor, "", "config/shop/web config/shop/web namespace/shop"},
		} {
			lines, _ := listChanges(t, s, test.token, test.query)
			var refs []string
			for _, line := range lines {
				refs = append(refs, strings.Fields(line)[1])
			}

			if got := strings.Join(refs, " "); got != test.want {
				t.Errorf("%.12s %s: got %s, want %s", test.token, test.query, got, test.want)
			}
		}

		var all []string
		for next := ""; ; {
			var lines []string
			lines, next = listChanges(t, s, "", "?limit=4&continue="+next)
			all = append(all, lines...)

			if next == "" {
				break
			}
		}

		if whole, _ := listChanges(t, s, "", ""); !slices.Equal(all, whole) {
			t.Errorf("the pages have %q, want %q", all, whole)
		}

		for _, query := range []string{"?kind=tokens", "?kind=apps&namespace=default&name=web"} {
			bearer{t, s, reader}.want("GET /v1/changes"+query, "", 403, "")
		}

		for query, want := range map[string]string{
			"?since=yesterday": "since must be a duration",
			"?limit=0":         "limit must be between 1 and 1000",
			"?kind=ports":      "unknown kind",
			"?kind=pods":       "listed for their app",
			"?user=ann":        "unknown parameter",
		} {
			if code, got := call(s, ann, "GET", "/v1/changes"+query, ""); code != 400 || !strings.Contains(got, want) {
				t.Errorf("%s: %d %s, want %s", query, code, got, want)
			}
		}
	})
}

// TestChangesOfEarlierNamespace checks that the new owner of a namespace's name does not see what the
// previous one has changed.
func TestChangesOfEarlierNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		send := func(method, path, body string) {
			t.Helper()

			if code, got := call(s, ann, method, path, body); code >= 300 {
				t.Fatalf("%s %s: got %d %s, want success", method, path, code, got)
			}

			time.Sleep(time.Second)
		}
		for _, name := range []string{"theirs", "ours"} {
			send("PUT", "/v1/namespaces/shop", `{"spec":{}}`)
			send("PUT", "/v1/namespaces/shop/services/"+name, `{"spec":{"app":"web","ports":{"http":{"port":80}}}}`)

			if name == "theirs" {
				send("DELETE", "/v1/namespaces/shop/services/theirs", "")
				send("DELETE", "/v1/namespaces/shop", "")
				send("DELETE", "/v1/namespaces/shop?final=true", "")
			}
		}

		reader := must(createToken(s, "reader", []api.Rule{rule("shop", "services", "read")}))(t)
		lines, _ := listChanges(t, s, reader, "")
		if len(lines) != 1 || !strings.Contains(lines[0], "service/shop/ours") {
			t.Errorf("the new owner sees %q, want only the change of service ours", lines)
		}

		if lines, _ := listChanges(t, s, "", "?kind=service"); len(lines) != 3 {
			t.Errorf("an administrator sees %q, want 3 changes", lines)
		}
	})
}

// TestChangesAreRemoved checks that old changes are removed, and the oldest earlier if they need too
// much space. The cache continues to follow the store.
func TestChangesAreRemoved(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		check := func(want string) {
			t.Helper()

			lines, _ := listChanges(t, s, "", "")
			for i, line := range lines {
				lines[i] = strings.TrimPrefix(strings.Fields(line)[1], "namespace/")
			}

			if got := strings.Join(lines, " "); got != want {
				t.Errorf("got the changes of %q, want %q", got, want)
			}
		}
		removeOld := func(retention time.Duration, maxBytes int) {
			l := changes.NewLog(s.changes.Config)
			l.Retention = retention
			l.MaxBytes = maxBytes
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
			defer cancel()

			l.Run(ctx)
		}

		for _, name := range []string{"a", "b", "c"} {
			call(s, ann, "PUT", "/v1/namespaces/"+name, `{}`)
			time.Sleep(time.Hour)
		}

		removeOld(4*time.Hour, 1<<20)
		check("c b a")
		removeOld(3*time.Hour, 1<<20)
		check("c b")
		removeOld(4*time.Hour, 250) // enough for one record
		check("c")
		synctest.Wait()

		if at := must(s.store.Revision(t.Context()))(t); s.cache.Revision() != at {
			t.Errorf("the cache is at revision %d, and the store at %d", s.cache.Revision(), at)
		}
	})
}

// TestChangesOfBusyClient checks that the records stay within their size limit between periodic
// trims, also on a server that is not the leader.
func TestChangesOfBusyClient(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const maxBytes = 8 << 10
		synctest.Wait()

		s.changes.MaxBytes = maxBytes
		s.changes.IsLeader = func() bool { return false }
		size := 0
		for i := range 200 {
			if code, got := call(s, ann, "PUT", fmt.Sprint("/v1/namespaces/n", i), `{}`); code >= 300 {
				t.Fatalf("write %d: got %d %s, want success", i, code, got)
			}

			time.Sleep(100 * time.Millisecond)

			size = 0
			for _, e := range must(s.store.List(t.Context(), store.Range{Prefix: changes.Prefix}))(t).Entries {
				size += len(e.Key) + len(e.Value)
			}

			if size > maxBytes {
				t.Fatalf("after write %d, the records have %d bytes, want at most %d", i, size, maxBytes)
			}
		}

		if size < maxBytes*3/4 {
			t.Errorf("only %d of %d bytes are kept", size, maxBytes)
		}
	})
}

// TestChangesOfBusyNamespace checks that one namespace cannot push out the records of another.
func TestChangesOfBusyNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		synctest.Wait()

		s.changes.MaxBytes = 8 << 10
		makeNamespace(t, c, "quiet", api.NamespaceSpec{})
		call(s, ann, "PUT", "/v1/namespaces/quiet/configs/a", `{"spec":{"data":{"a":"1"}}}`)

		for i := range 100 {
			time.Sleep(time.Second)
			call(s, ann, "PUT", "/v1/namespaces/default/configs/a", fmt.Sprintf(`{"spec":{"data":{"a":"%d"}}}`, i))
		}

		lines, _ := listChanges(t, s, "", "")
		if len(lines) > 50 || !strings.Contains(lines[len(lines)-1], "config/quiet/a") {
			t.Errorf("got %q, want few changes of default, and that of quiet", lines)
		}
	})
}
