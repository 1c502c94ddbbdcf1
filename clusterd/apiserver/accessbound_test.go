package apiserver

import (
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestAccessMustBeWithinTheBound(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const allow = `"allow":{"access":{"to":["default/*","*.example.com:443"]}}`

		if code, got := call(s, system, "PUT", "/v1/namespaces/default", `{"spec":{`+allow+`}}`); code >= 300 {
			t.Fatalf("set the bound: got %d %s, want success", code, got)
		}

		for path, spec := range map[string]string{
			"":             allow,
			"/apps/web":    `"image":"nginx:1"`,
			"/jobs/report": `"image":"nginx:1"`,
		} {
			plan := func(access string) (int, string) {
				return call(s, system, "PUT", "/v1/namespaces/default"+path+"?dry_run=true",
					`{"spec":{`+spec+`,"access":`+access+`}}`)
			}

			if code, got := plan(`{"from":["outside"],"to":["db:5432","api.example.com:443"]}`); code >= 300 {
				t.Errorf("%s within the bound: got %d %s, want success", path, code, got)
			}

			code, got := plan(`{"to":["db","api.example.com"]}`)
			for _, want := range []string{`"path":"spec.access.to[1]"`, "api.example.com", "allow.access.to"} {
				if code != 422 || !strings.Contains(got, want) {
					t.Errorf("%s beyond the bound: got %d %s, want 422 and %s", path, code, got, want)
				}
			}
		}
	})
}

func TestOnlyNewNamespacesGetTheDefaultAccess(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const template = `"quota":{},"previews":{}`

		want := func(name string, from ...string) api.NamespaceSpec {
			t.Helper()

			effective := must(client.Of(c, api.Namespaces).Get(t.Context(), "", name))(t).Effective
			if got := api.Deref(effective.Access).From; !slices.Equal(got, from) {
				t.Errorf("access.from of %s: got %q, want %q", name, got, from)
			}

			return effective
		}

		put(t, s, "/v1/namespaces/rev", `{"spec":{`+template+`}}`, 201)
		put(t, s, "/v1/namespaces/rev-1", previewOfRev, 201)

		// Each then becomes as an earlier version has stored it.
		for _, name := range []string{"default", "rev", "rev-1"} {
			want(name, name+"/*", "@published")
			editStored(t, s, state.Namespaces.Key("", name), `{"from":["`+name+`/*","@published"]}`, `null`)
		}

		editStored(t, s, state.Namespaces.Key("", "rev-1"), `"@internet"`, `"outside"`)

		put(t, s, "/v1/namespaces/rev", `{"spec":{`+template+`,"defaults":{"cpu":"1"},"access":{"to":["a/b"]}}}`, 200)
		put(t, s, "/v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","description":"changed"}}`, 200)
		put(t, s, "/v1/namespaces/rev-2", previewOfRev, 201)
		want("rev")

		if got := want("rev-1").Allow.Access.To; !slices.Contains(got, "outside") {
			t.Errorf("the stored preview may connect to %q, want outside among them", got)
		}

		if got := want("rev-2", "rev-2/*", "@published").Allow.Access.To; slices.Contains(got, "outside") {
			t.Errorf("the new preview may connect to %q, want internet in place of outside", got)
		}

		// Without its own list, a namespace does not open again.
		put(t, s, "/v1/namespaces/default", `{"spec":{"access":{"from":["a/b"]}}}`, 200)
		want("default", "a/b")
		put(t, s, "/v1/namespaces/default", `{"spec":{}}`, 200)
		want("default", "default/*", "@published")
	})
}
