package provider_test

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/idptest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestProviderLogsIn checks that the provider works with the ID token of a run, also after its token has ended.
func TestProviderLogsIn(t *testing.T) {
	c := testcluster.Start(t, testcluster.Config{})
	idp := idptest.Start(t)
	logins := client.Of(c.Client(), api.Logins)

	config := attrs{"address": newString(c.URL()), "ca_file": newString(c.CAFile()), "login": newString("hcp")}
	login := &api.Login{Meta: api.Meta{Name: "hcp"}}
	login.Spec = api.LoginSpec{
		Issuer:   idp.Issuer,
		Audience: "clusterd",
		Rules: map[string]api.LoginRule{
			"all": {Claims: map[string]string{"terraform_organization_name": "acme"}, Roles: []string{"admin"}},
		},
	}

	configure := func(organization string) (*plugin, string) {
		t.Setenv("TFC_WORKLOAD_IDENTITY_TOKEN", idp.Sign(map[string]any{
			"terraform_organization_name": organization,
			"terraform_workspace_name":    "prod",
			"terraform_run_id":            "run-1",
		}))

		p, diags := newPlugin(t, config)

		return p, formatDiagnostics(diags)
	}

	if _, err := logins.Put(t.Context(), login); err != nil {
		t.Fatal(err)
	}

	if _, got := configure("evil"); !strings.Contains(got, "terraform_organization_name is not accepted with [evil]") {
		t.Errorf("another organization: got %q, want the claim that has failed", got)
	}

	p, got := configure("acme")
	if got != "" {
		t.Fatal(got)
	}

	login.Spec.TTL = "30m" // ends the provider's token
	if _, err := logins.Put(t.Context(), login); err != nil {
		t.Fatal(err)
	}

	if got := formatDiagnostics(
		p.create("clusterd_namespace", attrs{"name": newString("shop")}).Diagnostics,
	); got != "" {
		t.Fatal(got)
	}

	shop, err := client.Of(c.Client(), api.Namespaces).Get(t.Context(), "", "shop")
	if err != nil || !strings.HasPrefix(shop.Meta.WrittenBy, "user:hcp:acme/prod#run-1 ") {
		t.Errorf("got %+v (%v), want it written by the run", shop, err)
	}
}
