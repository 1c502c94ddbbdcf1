package provider_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/provider"
)

// server is the provider in these tests. It compares the responses that the provider gives without
// the framework with those of the framework.
type server struct {
	*provider.Server
	t testing.TB
}

func newServer(t testing.TB) *server { return &server{provider.NewServer("test"), t} }

// readSchema returns the schema of the provider, which callers must not change. It takes longer than most plans.
var readSchema = sync.OnceValues(func() (*tfprotov6.GetProviderSchemaResponse, error) {
	return provider.NewServer("test").GetProviderSchema(context.Background(), &tfprotov6.GetProviderSchemaRequest{})
})

func (*server) GetProviderSchema(
	context.Context, *tfprotov6.GetProviderSchemaRequest,
) (*tfprotov6.GetProviderSchemaResponse, error) {
	return readSchema()
}

func (s *server) PlanResourceChange(
	ctx context.Context, req *tfprotov6.PlanResourceChangeRequest,
) (*tfprotov6.PlanResourceChangeResponse, error) {
	resp, err := s.Server.PlanResourceChange(ctx, req)
	if err != nil || resp.PlannedState != req.PriorState || len(resp.Diagnostics) > 0 {
		return resp, err
	}

	want, err := s.ProviderServer.PlanResourceChange(ctx, req)
	if err != nil {
		return nil, err
	}

	schema, err := readSchema()
	if err != nil {
		return nil, err
	}

	identities, err := s.GetResourceIdentitySchemas(ctx, &tfprotov6.GetResourceIdentitySchemasRequest{})
	if err != nil {
		return nil, err
	}

	state := schema.ResourceSchemas[req.TypeName].ValueType()
	identity := identities.IdentitySchemas[req.TypeName].ValueType()
	switch {
	case !isEqual(s.t, state, resp.PlannedState, want.PlannedState),
		!isEqual(s.t, identity, resp.PlannedIdentity.IdentityData, want.PlannedIdentity.IdentityData),
		!slices.Equal(resp.PlannedPrivate, want.PlannedPrivate),
		len(want.Diagnostics)+len(want.RequiresReplace) > 0, want.Deferred != nil:
		s.t.Errorf("%s: the plan without the framework differs from its plan: %+v", req.TypeName, want)
	}

	return resp, nil
}

func isEqual(t testing.TB, of tftypes.Type, a, b *tfprotov6.DynamicValue) bool {
	x, err1 := a.Unmarshal(of)
	y, err2 := b.Unmarshal(of)
	if err1 != nil || err2 != nil {
		t.Errorf("decode the values: got the errors %v and %v, want none", err1, err2)
	}

	return x.Equal(y)
}

// Terraform keeps a value out of plan and state, or out of its output, only if the schema says so.
func TestSchemaMarksSecrets(t *testing.T) {
	schema, err := readSchema()
	if err != nil {
		t.Fatal(err)
	}

	all := map[string]*tfprotov6.Schema{"provider": schema.Provider}
	maps.Copy(all, schema.ResourceSchemas)

	for kind, s := range schema.EphemeralResourceSchemas {
		all["ephemeral."+kind] = s
	}

	for kind, s := range all {
		for _, a := range s.Block.Attributes {
			if strings.HasSuffix(a.Name, "_wo") && !a.WriteOnly {
				t.Errorf("%s.%s is stored in the state, want it write-only", kind, a.Name)
			}

			if (a.Name == "token" || a.Name == "user_data") && !a.Sensitive {
				t.Errorf("%s.%s is printed, want it sensitive", kind, a.Name)
			}
		}
	}
}
