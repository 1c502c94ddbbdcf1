package apiserver

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// hostileBodies returns request bodies that often break parsers: incomplete, deeply nested, very
// large, or with unexpected types.
func hostileBodies() []string {
	deep := func(open, end string, n int) string { return strings.Repeat(open, n) + strings.Repeat(end, n) }

	return []string{
		"",
		"{",
		"null",
		"[]",
		"0",
		`"x"`,
		`{"spec":null}`,
		`{"spec":[]}`,
		`{"spec":{}}`,
		`{"spec":{"a":1}}`,
		"{}{}",
		"\x00",
		"\xff\xfe{}",
		`{"spec":{"name":"` + "\xed\xa0\x80" + `"}}`,
		deep("[", "]", 100_000),
		`{"spec":` + deep(`{"a":`, "}", 20_000) + `}`,
		`{"spec":` + strings.Repeat(`{"env":`, 9_999),
		`{"meta":{"name":"x","name":"y"},"spec":{}}`,
		`{"meta":{"revision":-1,"generation":9223372036854775808}}`,
		`{"spec":{"replicas":1e999}}`,
		`{"spec":{"image":"` + strings.Repeat("a", 1<<20) + `"}}`,
		strings.Repeat(" ", 1<<20+1),
		`{"kind":"Node","meta":{"namespace":"../..","name":"/etc/passwd"},"spec":{}}`,
		`{"writes":[` + strings.Repeat(`{},`, 501) + `{}]}`,
		`{"writes":[{"put":{"kind":"Nope"}}]}`,
		`{"writes":[null]}`,
		`{"csr":"-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----"}`,
	}
}

// hostileTarget is a server for hostile requests. Its background work is done by the test, so that
// all changes in the store come from the last request.
type hostileTarget struct {
	s      *Server
	routes []httpapi.Route
	keys   *keys.Set // initial shared keys
}

func newHostileTarget(t testing.TB) *hostileTarget {
	ctx, cancel := context.WithCancel(context.Background())

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	tunnels := &fakeTunnels{nodes: map[string]*http.Client{"w1": {Transport: failingAgent{}}}}

	s, err := Open(ctx, Config{Issuer: testIssuer{ca}, Tunnels: tunnels})
	if err != nil {
		t.Fatal(err)
	}

	var parts sync.WaitGroup
	parts.Go(func() { _ = s.cache.Run(ctx) })
	parts.Go(func() { s.committer.Run(ctx) })
	parts.Go(func() { s.leadership.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		parts.Wait()
		s.Close()
	})

	testkit.Eventually(t, "the server is the leader", s.leadership.IsLeader)

	c := client.InProcess(s.InProcess(system))
	if _, err := client.Of(c, api.Nodes).Create(ctx, &api.Node{Meta: api.Meta{Name: "w1"}}); err != nil {
		t.Fatal(err)
	}

	return &hostileTarget{s: s, routes: s.routes(), keys: s.cfg.Keys}
}

// cleanUp completes the background work of a request. It also removes the keys that rotations add,
// because they would make each further request slower.
func (b *hostileTarget) cleanUp(t testing.TB, rt httpapi.Route) {
	ctx := context.Background()
	if err := b.s.events.Flush(ctx); err != nil {
		t.Error(err)
	}

	if rt.Permission != api.VerbRotate {
		return
	}

	if code, got := call(b.s, system, "POST", "/v1/keys/secrets?forget=true", ""); code != http.StatusOK {
		t.Errorf("remove previous encryption keys of secrets: got %d %s, want 200", code, got)
	}

	restoreKeys := func(_ *state.Snapshot, set *keys.Set) (*keys.Set, error) {
		set.CA = b.keys.CA
		set.Gossip = b.keys.Gossip
		set.NextGossip = b.keys.NextGossip

		return set, nil
	}
	if _, err := b.s.rotation.UpdateKeys(ctx, state.Caller{Identity: system}, restoreKeys); err != nil {
		t.Error(err)
	}
}

// changedKeys returns the keys of the store that were written or deleted after a revision.
func (b *hostileTarget) changedKeys(t testing.TB, from int64) (all []string) {
	to, err := b.s.store.Revision(context.Background())
	if err != nil || from == to {
		return nil
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	for batch, err := range b.s.store.Watch(ctx, state.Root, from) {
		if err != nil {
			t.Fatal(err)
		}

		for _, e := range batch.Events {
			all = append(all, e.Key)
		}

		if batch.Revision >= to {
			break
		}
	}

	return all
}

// send sends a request and checks that the server does not fail, that rejected requests change
// nothing, and that anonymous callers and nodes only change what they may. The number who selects the
// caller: anonymous, a node or an admin.
func (b *hostileTarget) send(t testing.TB, who int, rt httpapi.Route, name, query, body string) {
	t.Helper()

	before, err := b.s.store.Revision(context.Background())
	if err != nil {
		t.Fatal(err)
	}

	// A write that times out may still be committed, so only reads get the timeout that ends streams.
	timeout := testkit.Timeout
	if rt.Method() == http.MethodGet {
		timeout = 100 * time.Millisecond
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	path := strings.NewReplacer(
		"{namespace}", "default", "{name}", url.PathEscape(name), "{hash}", "ab", "{what}", url.PathEscape(name),
	).Replace(rt.Path())
	r := httptest.NewRequest(rt.Method(), "/v1/nodes", strings.NewReader(body)).WithContext(ctx)
	r.URL = &url.URL{Path: path, RawQuery: query}
	if unescaped, err := url.PathUnescape(path); err == nil {
		r.URL.Path = unescaped
		r.URL.RawPath = path
	}

	w := httptest.NewRecorder()
	var allowedKeys []string // keys of the store
	switch who % 3 {
	case 0: // anonymous
		b.s.ServeHTTP(w, r)
	case 1:
		b.s.InProcess(state.Identity{Role: state.RoleNode, Name: "w1"}).ServeHTTP(w, r)
		allowedKeys = []string{state.Nodes.Key("", "w1"), state.EventsKey(api.Nodes.Ref("", "w1"))}
	case 2: // an admin
		b.s.InProcess(state.Identity{Role: state.RoleUser, Name: "ada"}).ServeHTTP(w, r)
	}

	after, err := b.s.store.Revision(context.Background())
	if err != nil {
		t.Fatal(err)
	}

	shortBody := body[:min(len(body), 200)]
	switch {
	case w.Code == int(api.Internal):
		t.Errorf("%s %s?%s %q: got %s, want no internal error", rt.Method(), path, query, shortBody, w.Body)
	case w.Code >= 300 && after != before:
		t.Errorf("%s %s?%s %q: rejected with %d %s, but the store has changed",
			rt.Method(), path, query, shortBody, w.Code, w.Body)
	case who%3 == 0 && !rt.Public && w.Code < 300:
		t.Errorf("%s %s?%s: got %d %s without authentication, want an error", rt.Method(), path, query, w.Code, w.Body)
	}

	if w.Code >= 300 {
		return
	}

	b.cleanUp(t, rt)

	for _, key := range b.changedKeys(t, before) {
		if who%3 != 2 && !slices.Contains(allowedKeys, key) {
			t.Errorf("%s %s?%s %q from caller %d: changed the key %s without permission",
				rt.Method(), path, query, shortBody, who%3, key)
		}
	}
}

// TestHostileRequests sends every hostile body to every route that writes, from every caller.
func TestHostileRequests(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")
	t.Parallel()

	b := newHostileTarget(t)
	for r, rt := range b.routes {
		if rt.Method() == "GET" {
			continue
		}

		for i, body := range hostileBodies() {
			for who := range 3 {
				if large := len(body) >= 1<<16; large && who != (i+r)%3 {
					continue // large bodies are slow: only one caller sends each
				}

				b.send(t, who, rt, "x", "", body)
			}
		}
	}
}

// TestHostileSnapshots sends hostile bodies to POST /v1/snapshot, which needs a store on disk.
// Responses are complete snapshots or errors, and the store does not change.
func TestHostileSnapshots(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")
	t.Parallel()
	s := runEtcd(t, t.TempDir())
	testkit.Eventually(t, "the server is the leader", s.leadership.IsLeader)
	must(client.Of(s.c, api.Nodes).Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w1"}}))(t)

	before := must(s.store.Revision(t.Context()))(t)
	bodies := append(hostileBodies(), `{"passphrase":7}`, `{"passphrase":"a","passphrase":"b"}`,
		`{"passphrase":"`+strings.Repeat("a", 5<<10)+`"}`, `{"passphrase":"\u0000\ud800"}`, `{"passphrase":"a"}`)
	saved := 0
	for _, body := range bodies {
		for who, want := range map[state.Identity]int{
			{}:                                  401,
			{Role: state.RoleNode, Name: "w1"}:  403,
			{Role: state.RoleUser, Name: "ada"}: 200,
		} {
			var code int
			var got string
			if who == (state.Identity{}) {
				w := attempt{method: "POST", path: "/v1/snapshot", body: body}.send(s.Server, "")
				code = w.Code
				got = w.Body.String()
			} else {
				code, got = call(s.Server, who, "POST", "/v1/snapshot", body)
			}

			path := filepath.Join(t.TempDir(), "s")
			isInvalidBody := want == 200 && code >= 400 && code < 500

			switch {
			case code == 200 && want == 200:
				saved++

				if err := os.WriteFile(path, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}

				if head, err := OpenSnapshot(path, ""); err != nil || head.Revision != before || head.Root == nil {
					t.Errorf("%.80q: invalid snapshot: %+v, %v", body, head, err)
				}
			case code != want && !isInvalidBody:
				t.Errorf("%s, %.80q: got %d %.200s, want %d", who, body, code, got, want)
			}
		}
	}

	if after := must(s.store.Revision(t.Context()))(t); after != before || saved == 0 || saved == len(bodies) {
		t.Errorf("%d of %d requests returned a snapshot, want some; revision is %d, was %d",
			saved, len(bodies), after, before)
	}
}

// FuzzRequest sends random requests to random routes.
func FuzzRequest(f *testing.F) {
	b := newHostileTarget(f)
	for i, body := range hostileBodies() {
		if len(body) < 1<<16 {
			f.Add(i, uint16(i), "x", "dry_run=true", body)
		}
	}

	for path, name := range map[string]string{
		"/v1/events":      "",
		"/v1/keys/{what}": "secrets",
		"/v1/snapshot":    "",
		"/v1/join":        "",
		"/v1/renew":       "",
	} {
		at := slices.IndexFunc(b.routes, func(rt httpapi.Route) bool { return rt.Pattern == "POST "+path })
		for who := range 3 {
			for _, body := range []string{
				`{"subject":{"kind":"Node","name":"w1"},"event":{"reason":"r","message":"m","by":"user:ada","count":9}}`,
				`{"passphrase":""}`,
				`{"id":"t1","secret":"s","role":"server","name":"s2","address":"10.0.0.9:7443","gossip":"10.0.0.9:7946","peer":"10.0.0.9:7444","csr":"x","labels":{"a":"b"},"level":1}`,
			} {
				f.Add(who, uint16(at), name, "forget=true", body)
			}
		}
	}

	f.Add(2, uint16(3), "..%2f",
		"limit=-1&continue=AAAA&from=9223372036854775807", `{"spec":{"image":"nginx","replicas":-1}}`)
	f.Fuzz(func(t *testing.T, who int, at uint16, name, query, body string) {
		b.send(t, who&0xff, b.routes[int(at)%len(b.routes)], name, query, body)
	})
}
