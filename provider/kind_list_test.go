package provider_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// list returns the results of a list resource, with their resources. A limit of 0 means none.
func (p *plugin) list(kind string, config attrs, limit int64) []tfprotov6.ListResourceResult {
	p.t.Helper()

	stream, err := p.server.ListResource(p.t.Context(), &tfprotov6.ListResourceRequest{
		TypeName:        kind,
		Config:          p.newValue(p.schema.ListResourceSchemas[kind].ValueType(), config),
		IncludeResource: true,
		Limit:           limit,
	})
	if err != nil {
		p.t.Fatal(err)
	}

	return slices.Collect(stream.Results)
}

// importByIdentity returns the state of an imported object.
func (p *plugin) importByIdentity(kind string, identity *tfprotov6.ResourceIdentityData) *tfprotov6.DynamicValue {
	p.t.Helper()

	imported, err := p.server.ImportResourceState(p.t.Context(),
		&tfprotov6.ImportResourceStateRequest{TypeName: kind, Identity: identity})
	if err != nil || len(imported.Diagnostics) > 0 {
		p.t.Fatalf("import %s: %v %s", kind, err, formatDiagnostics(imported.Diagnostics))
	}

	read, err := p.server.ReadResource(p.t.Context(),
		&tfprotov6.ReadResourceRequest{TypeName: kind, CurrentState: imported.ImportedResources[0].State})
	if err != nil || len(read.Diagnostics) > 0 {
		p.t.Fatalf("read %s: %v %s", kind, err, formatDiagnostics(read.Diagnostics))
	}

	return read.NewState
}

func TestListResources(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}
	createObject(t, c, api.Namespaces, &api.Namespace{Meta: api.Meta{Name: "shop"}})

	for _, meta := range []api.Meta{
		{Namespace: "default", Name: "a"},
		{Namespace: "shop", Name: "b", Labels: map[string]string{"tier": "db"}},
		{Namespace: "shop", Name: "c"},
	} {
		secret := &api.Secret{Meta: meta}
		secret.Spec.Data = map[string]string{"password": "hunter2"}
		createObject(t, c, api.Secrets, secret)
	}

	db := &api.App{Meta: api.Meta{Namespace: "shop", Name: "db"}}
	db.Spec.Image = "postgres:15"
	db.Spec.Stateful = &api.Stateful{}
	db.Spec.Mounts = map[string]api.Mount{"/data": {Volume: "data", Size: "64Mi"}}
	db.Spec.Update = &api.Update{HealthyFor: "0s"}
	createObject(t, c, api.Apps, db)
	c.awaitRollouts(t, "shop")

	shop := newString("shop")
	yes := tftypes.NewValue(tftypes.Bool, true)
	labels := tftypes.NewValue(
		tftypes.Map{ElementType: tftypes.String},
		map[string]tftypes.Value{"tier": newString("db")},
	)

	for name, test := range map[string]struct {
		kind   string
		config attrs
		limit  int64
		want   string // prefix of the names, each followed by its diagnostics, and then "end"
	}{
		"the provider's namespace": {"clusterd_secret", nil, 0, "default/a end"},
		"a namespace":              {"clusterd_secret", attrs{"namespace": shop}, 2, "shop/b shop/c end"},
		"all namespaces":           {"clusterd_secret", attrs{"all_namespaces": yes}, 0, "default/a shop/b shop/c end"},
		"labels":                   {"clusterd_secret", attrs{"namespace": shop, "labels": labels}, 0, "shop/b end"},
		"no default namespace":     {"clusterd_namespace", nil, 0, "shop end"},
		"limit": {
			"clusterd_secret", attrs{"namespace": shop}, 1,
			"shop/b warning Only 1 of 2 secrets are listed: " +
				"To list all of them, increase limit in the list block.\nend",
		},
		"conflict": {
			"clusterd_app", attrs{"namespace": shop, "all_namespaces": yes}, 0,
			` error AttributeName("all_namespaces"): Invalid`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			p, _ := newPlugin(t, c.buildSettings())

			got := ""
			for _, result := range p.list(test.kind, test.config, test.limit) {
				got += result.DisplayName + " " + formatDiagnostics(result.Diagnostics)
			}

			if got += "end"; !strings.HasPrefix(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}

	t.Run("no join tokens", func(t *testing.T) {
		p, _ := newPlugin(t, c.buildSettings())

		if got := p.list("clusterd_token", nil, 0); len(got) != 1 {
			t.Errorf("got %d tokens, want only the admin token", len(got))
		}
	})

	t.Run("results equal imports", func(t *testing.T) {
		p, _ := newPlugin(t, c.buildSettings())

		for kind, listSchema := range p.schema.ListResourceSchemas {
			schema := p.schema.ResourceSchemas[kind]
			filters := listSchema.ValueType().(tftypes.Object).AttributeTypes

			config := attrs{}
			if filters["all_namespaces"] != nil {
				config["all_namespaces"] = yes
			}

			for _, result := range p.list(kind, config, 0) {
				if len(result.Diagnostics) > 0 {
					t.Fatalf("%s: %s", kind, formatDiagnostics(result.Diagnostics))
				}

				if !isEqual(t, schema.ValueType(), result.Resource, p.importByIdentity(kind, result.Identity)) {
					t.Errorf("%s %s: the listed resource differs from the imported one", kind, result.DisplayName)
				}

				if strings.Contains(string(result.Resource.MsgPack), "hunter2") {
					t.Errorf("%s %s contains the value of a secret", kind, result.DisplayName)
				}
			}
		}
	})
}
