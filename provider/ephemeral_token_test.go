//go:build !race

package provider_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testEphemeralToken checks that the token of a run has only the permissions of its roles, and
// that it is revoked at the end of the run. After a failed run it expires, because Terraform does
// not close the resources of a run that failed. Each alias of the provider has its own process.
func testEphemeralToken(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	roles := client.Of(c.Client(), api.Roles)
	tokens := client.Of(c.Client(), api.Tokens)

	role := &api.Role{
		Meta: api.Meta{Name: "looker"},
		Spec: api.RoleSpec{Rules: map[string]api.Rule{
			"look": {Namespaces: []string{ns}, Kinds: []string{"apps", "namespaces"}, Verbs: []string{"read"}},
		}},
	}
	if _, err := roles.Create(t.Context(), role); err != nil {
		t.Fatal(err)
	}

	env := map[string]string{
		"CLUSTERD_ADDR":      c.URL(),
		"CLUSTERD_TOKEN":     c.Token(),
		"CLUSTERD_CACERT":    c.CAFile(),
		"CLUSTERD_NAMESPACE": ns,
	}

	w := newWorkspace(t, c.provider(), env)
	example := readFile(t, testkit.Path("examples/ephemeral-resources/clusterd_token/ephemeral-resource.tf"))
	for _, step := range []struct {
		name, from, to, more string
		code                 int
		want                 string
	}{
		{"reads", "", "", "", 0, "Apply complete"},
		{
			name: "may not write",
			more: "resource \"clusterd_config\" \"no\" {\n  provider = clusterd.looker\n  name     = \"no\"\n  data     = { a = \"b\" }\n}\n",
			code: 1,
			want: "needs a role with the rule",
		},
		{"no such role", `roles = ["looker"]`, `roles = ["nobody"]`, "", 1, "role nobody does not exist"},
		{"invalid ttl", `roles = ["looker"]`, "roles = [\"looker\"]\n  ttl = \"soon\"", "", 1, "Invalid ttl"},
	} {
		w.write("main.tf", strings.Replace(example, step.from, step.to, 1)+step.more)

		out := w.run(step.code, "apply", "-auto-approve")
		if !strings.Contains(flattenOutput(out), step.want) {
			t.Errorf("%s: the output does not contain %q:\n%s", step.name, step.want, out)
		}

		all, _, err := tokens.List(t.Context(), "", nil)
		if err != nil {
			t.Fatal(err)
		}

		for _, tok := range all {
			switch {
			case !slices.Contains(tok.Spec.Roles, "looker"): // another token
				continue
			case step.code == 0:
				t.Errorf("%s: token %s still exists after its run", step.name, tok.Meta.Name)
			case tok.Spec.ExpiresAt.IsZero() || time.Until(tok.Spec.ExpiresAt) > 5*time.Minute:
				t.Errorf("%s: token %s expires at %s, want within 5 minutes",
					step.name, tok.Meta.Name, tok.Spec.ExpiresAt)
			}

			if err := tokens.Delete(t.Context(), "", tok.Meta.Name, ""); err != nil {
				t.Error(err)
			}
		}
	}
}
