//go:build !race

package provider_test

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// tokenLifecycle checks that only the current secret of a token is valid. A plan detects a new secret,
// unless secret_wo_version stays the same. State and plan do not contain the secret.
func tokenLifecycle(t *testing.T, c *cluster, _ string) scenario {
	secret := func(n int) string { return strings.Repeat("0a1B2c3D4e", 4) + fmt.Sprint("x", n) }
	config := func(n int, more string) string {
		return fmt.Sprintf(`
resource "clusterd_token" "it" {
  name      = "accepted"
  roles     = ["admin"]
  secret_wo = %q
  %s
}`, secret(n), more)
	}
	checkSecret := func(n int, want bool) {
		t.Helper()

		_, err := client.Of(c.newClient(t, "ct_accepted_"+secret(n)), api.Nodes).Get(t.Context(), "", "w1")
		if (err == nil) != want || (err != nil && !api.Is(err, api.Unauthenticated)) {
			t.Errorf("secret %d is accepted: %v, want %v (%v)", n, err == nil, want, err)
		}
	}

	step := func(n int, more string, action plancheck.ResourceActionType) resource.TestStep {
		return resource.TestStep{
			Config:           config(n, more),
			ConfigPlanChecks: expectPlan("clusterd_token.it", action),
			Check: resource.ComposeTestCheckFunc(
				resource.TestCheckNoResourceAttr("clusterd_token.it", "secret_wo")),
		}
	}
	after := func(s resource.TestStep, valid1, valid2, valid3 bool) resource.TestStep {
		s.Check = resource.ComposeTestCheckFunc(s.Check, func(*terraform.State) error {
			checkSecret(1, valid1)
			checkSecret(2, valid2)
			checkSecret(3, valid3)

			return nil
		})

		return s
	}

	const expired = `expires_at = "2020-01-01T00:00:00Z"`

	return scenario{[]resource.TestStep{
		after(step(1, "", plancheck.ResourceActionCreate), true, false, false),
		after(step(1, `description = "same"`, plancheck.ResourceActionUpdate), true, false, false),
		after(step(2, "", plancheck.ResourceActionUpdate), false, true, false),
		after(step(2, "secret_wo_version = 1", plancheck.ResourceActionUpdate), false, true, false),
		after(step(3, "secret_wo_version = 1", plancheck.ResourceActionNoop), false, true, false),
		after(step(3, "secret_wo_version = 2", plancheck.ResourceActionUpdate), false, false, true),
		// An expired token stays, so its plan is empty. Only a new one is refused.
		after(step(3, expired, plancheck.ResourceActionUpdate), false, false, false),
		{
			Config:      strings.Replace(config(1, expired), "accepted", "another", 1),
			ExpectError: regexp.MustCompile(`(?s)Invalid expires_at.*in\s+the\s+future`),
		},
	}, func() { checkSecret(3, false) }}
}

// testTokenLeftovers checks that the plan to destroy a token names a token that it has created.
func testTokenLeftovers(t *testing.T, c *cluster) {
	secret := strings.Repeat("0a1B2c3D4e", 4)

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", fmt.Sprintf(`
resource "clusterd_token" "it" {
  name      = "leaver"
  roles     = ["admin"]
  secret_wo = %q
}`, secret))
	w.applyWithoutWarnings()
	w.runWithoutWarnings("plan", "-destroy")

	spare := &api.Token{
		Meta: api.Meta{Name: "spare"},
		Spec: api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: pki.HashSecret(secret)},
	}
	if _, err := client.Of(c.newClient(t, "ct_leaver_"+secret), api.Tokens).Create(t.Context(), spare); err != nil {
		t.Fatal(err)
	}

	w.expect(0, "destroy -auto-approve", "Deleting token leaver does not end", "clusterd delete token spare")
}

// newClient returns a client with the given token.
func (c *cluster) newClient(t *testing.T, token string) *client.Client {
	t.Helper()

	roots, err := pki.LoadRoots(c.CAFile())
	if err != nil {
		t.Fatal(err)
	}

	cl, err := client.New(client.Config{Addresses: c.URLs(), Token: token, TLS: roots})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(cl.Close)

	return cl
}

// testJoinToken applies the example of clusterd_join_token. Only the named machine can join with
// the token, and only once. Terraform writes the token to no file.
func testJoinToken(t *testing.T, c *cluster) {
	w := newWorkspace(t, c.provider(), c.Env())
	example := readFile(t, testkit.Path("examples/ephemeral-resources/clusterd_join_token/ephemeral-resource.tf"))
	example = strings.ReplaceAll(example, "w9", "guest")

	mistakes := map[string]string{"role": `"admin"`, "ttl": `"1s"`, "uses": "0", "machine": `"W9!"`}
	var bad strings.Builder
	for attribute, value := range mistakes {
		fmt.Fprintf(&bad, "ephemeral \"clusterd_join_token\" %q {\n  %s = %s\n}\n", attribute, attribute, value)
	}

	w.write("main.tf", bad.String())

	out := w.run(1, "plan")
	for attribute := range mistakes {
		want := "Invalid " + attribute + `\n[^╷]*in ephemeral "clusterd_join_token" "` + attribute + `"`
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("there is no error for an invalid %s: %s", attribute, out)
		}
	}

	w.write("main.tf", example)
	w.run(0, "apply", "-auto-approve")

	file := filepath.Join(w.dir, "guest.token")
	given := readFile(t, file)
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}

	tok, err := pki.ParseJoinToken(given)
	if err != nil {
		t.Fatal(err)
	}

	o, err := client.Of(c.Client(), api.Tokens).Get(t.Context(), "", tok.ID)
	if err != nil {
		t.Fatal(err)
	}

	s := o.Spec
	if s.Role != api.RoleNode || s.MaxUses != 1 || s.Name != "guest" || time.Until(s.ExpiresAt) > time.Hour ||
		time.Until(s.ExpiresAt) < 50*time.Minute {
		t.Errorf("the token has the spec %+v, want one use by the node guest within an hour", s)
	}

	for _, try := range []struct {
		name string
		code int // 0 if the machine can join
	}{{"stranger", http.StatusUnauthorized}, {"guest", 0}, {"guest", http.StatusUnauthorized}} {
		_, err := pki.Join(t.Context(), c.Addr(), tok, pki.JoinRequest{Name: try.name, Address: "127.0.0.1"})
		no, refused := errors.AsType[*pki.RejectedError](err)
		if refused != (try.code != 0) || (refused && no.Status != try.code) || (!refused && err != nil) {
			t.Errorf("join of %s: %v, want status %d", try.name, err, try.code)
		}
	}

	if err := client.Of(c.Client(), api.Nodes).Delete(t.Context(), "", "guest", ""); err != nil {
		t.Errorf("delete the node: %v", err)
	}

	err = filepath.WalkDir(w.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}

		if strings.Contains(readFile(t, path), tok.Secret) {
			t.Errorf("%s contains the secret", path)
		}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
