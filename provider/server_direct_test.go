package provider_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// askBoth sends a request to the provider and to its framework, and returns the response if both have the same.
func askBoth[Request, Response any](
	t *testing.T, p *plugin, req *Request,
	method func(tfprotov6.ProviderServer, context.Context, *Request) (*Response, error),
) *Response {
	t.Helper()

	s := p.server.Server

	got, err := method(s, t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}

	want, err := method(s.ProviderServer, t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}

	// The framework validates the attributes in any order.
	anyOrder := cmpopts.SortSlices(func(a, b *tfprotov6.Diagnostic) bool { return a.Detail < b.Detail })
	if diff := cmp.Diff(want, got, anyOrder, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("the response differs from that of the framework (-want +got):\n%s", diff)
	}

	return got
}

// newPlanRequest returns the request to plan a change of attributes in a state.
func newPlanRequest(r *releasedResource, config, change attrs) *tfprotov6.PlanResourceChangeRequest {
	return &tfprotov6.PlanResourceChangeRequest{
		TypeName:         r.kind,
		PriorState:       r.encode(r.state),
		ProposedNewState: r.encode(r.state, change),
		Config:           r.encode(r.base, config, change),
	}
}

func planBoth(t *testing.T, r *releasedResource, config, change attrs) *tfprotov6.PlanResourceChangeResponse {
	t.Helper()

	return askBoth(t, r.plugin, newPlanRequest(r, config, change), tfprotov6.ProviderServer.PlanResourceChange)
}

// withoutFramework returns a provider that fails the plans and reads that it does not answer directly. For those,
// askBoth would compare the framework with itself.
func (p *plugin) withoutFramework() tfprotov6.ProviderServer {
	direct := *p.server.Server
	direct.ProviderServer = noFramework{}

	return &direct
}

type noFramework struct{ tfprotov6.ProviderServer }

var errNotDirect = errors.New("the request was passed to the framework")

func (noFramework) PlanResourceChange(
	context.Context, *tfprotov6.PlanResourceChangeRequest,
) (*tfprotov6.PlanResourceChangeResponse, error) {
	return nil, errNotDirect
}

func (noFramework) ReadResource(
	context.Context, *tfprotov6.ReadResourceRequest,
) (*tfprotov6.ReadResourceResponse, error) {
	return nil, errNotDirect
}

// TestDirectAnswersOfAllKinds needs no cluster: the provider's address is unknown.
func TestDirectAnswersOfAllKinds(t *testing.T) {
	t.Parallel()

	p, _ := newPlugin(t, attrs{"address": tftypes.NewValue(tftypes.String, tftypes.UnknownValue)})

	for kind, schema := range p.schema.ResourceSchemas {
		if kind == "clusterd_join" { // it is no kind, and the framework answers for it
			continue
		}

		t.Run(kind, func(t *testing.T) {
			config := attrs{"name": newString("default")}
			r := &releasedResource{plugin: p, kind: kind, base: attrs{}, state: maps.Clone(config)}

			for _, a := range schema.Block.Attributes {
				if a.Computed && a.Type.Is(tftypes.String) {
					r.state[a.Name] = newString("default")
				}
			}

			change := attrs{"labels": newSingleMap("team", newString("shop"))}
			planBoth(t, r, config, change)

			isWriteOnly := func(a *tfprotov6.SchemaAttribute) bool { return a.WriteOnly }
			wantsDirect := !slices.ContainsFunc(schema.Block.Attributes, isWriteOnly)

			_, err := p.withoutFramework().PlanResourceChange(t.Context(), newPlanRequest(r, config, change))
			if (err == nil) != wantsDirect {
				t.Errorf("got the error %v, want a direct plan: %t", err, wantsDirect)
			}

			for _, more := range []attrs{nil, {"id": newString("read-only")}, {"name": newString("Invalid")}} {
				askBoth(t, p, &tfprotov6.ValidateResourceConfigRequest{TypeName: kind, Config: r.encode(config, more)},
					tfprotov6.ProviderServer.ValidateResourceConfig)
			}

			for _, state := range []string{`{"name": "default", "removed": 1}`, `{"name": []}`} {
				raw := &tfprotov6.RawState{JSON: []byte(state)}
				askBoth(t, p, &tfprotov6.UpgradeResourceStateRequest{TypeName: kind, RawState: raw},
					tfprotov6.ProviderServer.UpgradeResourceState)
			}
		})
	}
}

// TestPlanKeepsTheTypeOfANull sets each dynamic attribute of an unchanged resource to an optional variable.
func TestPlanKeepsTheTypeOfANull(t *testing.T) {
	t.Parallel()

	p, _ := newPlugin(t, attrs{"address": tftypes.NewValue(tftypes.String, tftypes.UnknownValue)})
	null := tftypes.NewValue(tftypes.Object{AttributeTypes: map[string]tftypes.Type{"a": tftypes.String}}, nil)

	for kind, schema := range p.schema.ResourceSchemas {
		t.Run(kind, func(t *testing.T) {
			config := attrs{"name": newString("default")}
			r := &releasedResource{plugin: p, kind: kind, base: attrs{}, state: maps.Clone(config)}

			for _, a := range schema.Block.Attributes {
				if a.Computed && a.Type.Is(tftypes.String) {
					r.state[a.Name] = newString("default")
				}
			}

			for _, a := range schema.Block.Attributes {
				if a.Type == nil || !a.Type.Is(tftypes.DynamicPseudoType) || a.WriteOnly {
					continue
				}

				// The state becomes the result of a plan, so that the null is the only change.
				r.state = r.decode(planBoth(t, r, config, nil).PlannedState, nil)
				planned := r.decode(planBoth(t, r, config, attrs{a.Name: null}).PlannedState, nil)

				if got := planned[a.Name].Type(); !got.Equal(null.Type()) {
					t.Errorf("%s: got the type %v, want %v", a.Name, got, null.Type())
				}
			}
		})
	}
}

// TestExistingResources plans and refreshes objects that no controller changes.
func TestExistingResources(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Registry: &pushedImages{}})}

	t.Run("direct plans", func(t *testing.T) { testDirectPlans(t, c) })
	t.Run("direct reads", func(t *testing.T) { testDirectReads(t, c) })
	t.Run("dropped ports", func(t *testing.T) { testDroppedPorts(t, c) })
	t.Run("emptied secret", func(t *testing.T) { testEmptiedSecret(t, c) })
}

func testDirectPlans(t *testing.T, c *cluster) {
	app := newReleasedResource(t, c, "clusterd_app", "shop")
	config := attrs{"image": newString("shop@sha256:" + strings.Repeat("1", 64)), "replicas": newNumber(0)}
	app.applyPlan(app.planChange(config), config)

	for name, tc := range map[string]struct {
		change attrs
		want   string // in the diagnostics
	}{
		"valid":         {change: attrs{"cpu": newString("200m")}},
		"unknown":       {change: attrs{"env": tftypes.NewValue(app.state["env"].Type(), tftypes.UnknownValue)}},
		"missing image": {change: attrs{"image": newString("shop:2")}, want: "does not exist"},
		"missing key":   {change: attrs{"secrets": newSingleMap("URL", newString("db/url"))}, want: "ElementKeyString"},
		"blocked":       {change: attrs{"host_network": tftypes.NewValue(tftypes.Bool, true)}, want: "warning"},
		"invalid":       {change: attrs{"cpu": newString("much")}, want: "error"},
		"namespace":     {change: attrs{"namespace": newString("other")}, want: "other"},
	} {
		t.Run(name, func(t *testing.T) {
			got := formatDiagnostics(planBoth(t, app, config, tc.change).Diagnostics)
			if !strings.Contains(got, tc.want) {
				t.Errorf("got the diagnostics %q, want %q in them", got, tc.want)
			}
		})
	}
}

func testDirectReads(t *testing.T, c *cluster) {
	r := newReleasedResource(t, c, "clusterd_config", "settings")
	config := attrs{"data": newSingleMap("level", newString("info"))}
	created := r.tryApply(r.planChange(config), config)

	read := func() attrs {
		r.plugin, _ = newPlugin(t, c.buildSettings()) // without a cache

		req := &tfprotov6.ReadResourceRequest{
			TypeName:        r.kind,
			CurrentState:    created.NewState,
			CurrentIdentity: created.NewIdentity,
			Private:         created.Private,
		}
		if _, err := r.withoutFramework().ReadResource(t.Context(), req); err != nil {
			t.Fatal(err)
		}

		resp := askBoth(t, r.plugin, req, tfprotov6.ProviderServer.ReadResource)

		return r.decode(resp.NewState, resp.Diagnostics)
	}

	configs := client.Of(c.Client(), api.Configs)
	if _, err := configs.Put(t.Context(), &api.Config{
		Meta: api.Meta{Namespace: "default", Name: "settings"},
		Spec: api.ConfigSpec{Data: map[string]string{"level": "debug"}},
	}); err != nil {
		t.Fatal(err)
	}

	if got, want := read()["data"], newSingleMap("level", newString("debug")); !got.Equal(want) {
		t.Errorf("got the data %v, want %v", got, want)
	}

	if err := configs.Delete(t.Context(), "default", "settings", ""); err != nil {
		t.Fatal(err)
	}

	if got := read(); got != nil {
		t.Errorf("got the state %v of a deleted object, want none", got)
	}
}

func testEmptiedSecret(t *testing.T, c *cluster) {
	secret := newReleasedResource(t, c, "clusterd_secret", "db")
	values := newSingleMap("url", newString("postgres://db"))
	empty := tftypes.NewValue(values.Type(), map[string]tftypes.Value{})

	for _, name := range []string{"data_wo", "binary_data_wo"} {
		secret.converge(attrs{"data_wo": values})
		secret.converge(attrs{})

		if got := hcl.GetAttributes(secret.state["refs"]); len(got) != 1 {
			t.Errorf("got the refs %v without values, want that of url", got)
		}

		secret.converge(attrs{name: empty})

		if got := hcl.GetAttributes(secret.state["refs"]); len(got) != 0 {
			t.Errorf("got the refs %v with an empty %s, want none", got, name)
		}
	}
}
