//go:build !race

package provider_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// TestResourcesOfAnotherCluster checks that each step of each resource type fails by itself, because Terraform skips
// some with a saved plan or -refresh=false.
func TestResourcesOfAnotherCluster(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	p, _ := newPlugin(t, c.buildSettings())
	p.server.DeclareLost("staging2", "") // this must not make it forget the resources of staging1

	for kind, schema := range p.schema.ResourceSchemas {
		values := attrs{"id": newString("cluster"), "cluster_id": newString("staging1")}
		if kind != "clusterd_join" {
			values["name"] = newString("cluster")
		}

		if kind == "clusterd_node" { // a create that is not refused would wait for the machine
			values["timeouts"] = newStringObject("create", "1ms")
		}

		state := p.newValue(schema.ValueType(), values)
		null := p.newNull(schema.ValueType())

		read, err := p.server.ReadResource(t.Context(),
			&tfprotov6.ReadResourceRequest{TypeName: kind, CurrentState: state})
		if err != nil {
			t.Fatal(err)
		}

		steps := map[string][]*tfprotov6.Diagnostic{
			"create":  p.change(kind, null, values).Diagnostics,
			"refresh": read.Diagnostics,
			"delete":  p.change(kind, state, nil).Diagnostics,
		}
		if kind != "clusterd_join" { // its update writes nothing
			steps["update"] = p.change(kind, state, values).Diagnostics
		}

		for step, next := range map[string]*tfprotov6.DynamicValue{"plan": state, "plan to destroy": null} {
			planned, err := p.server.PlanResourceChange(t.Context(), &tfprotov6.PlanResourceChangeRequest{
				TypeName:         kind,
				PriorState:       state,
				ProposedNewState: next,
				Config:           next,
			})
			if err != nil {
				t.Fatal(err)
			}

			steps[step] = planned.Diagnostics
		}

		for step, diags := range steps {
			got := formatDiagnostics(diags)
			if !hasError(got) || !strings.Contains(got, "staging1") || !strings.Contains(got, c.URL()) {
				t.Errorf("%s, %s: got %q, want an error that names both clusters", kind, step, got)
			}
		}
	}
}

// TestResourcesRecordTheirCluster checks each way into a saved plan or a state. A resource without cluster_id would be
// accepted in any cluster.
func TestResourcesRecordTheirCluster(t *testing.T) {
	t.Parallel()

	s := newStatesFixture(t).newObject(t, "config").newState("a")
	r := s.start(false)

	var me api.Me
	s.must(s.admin.Call(t.Context(), http.MethodGet, "/v1/me", nil, nil, &me))

	decode := func(kind string, value *tfprotov6.DynamicValue) hcl.Attributes {
		decoded, err := value.Unmarshal(r.plugin.schema.ResourceSchemas[kind].ValueType())
		s.must(err)

		return hcl.GetAttributes(decoded)
	}

	planned := r.planChange(nil, r.declare(change{}), nil)
	s.mustApply(change{})

	imported, err := r.plugin.server.ImportResourceState(t.Context(),
		&tfprotov6.ImportResourceStateRequest{TypeName: r.typeName, ID: s.name})
	s.must(err)

	// Its plan has no cluster_id, like one that was made while the cluster did not answer.
	joinType := r.plugin.schema.ResourceSchemas["clusterd_join"].ValueType()
	join := r.plugin.change("clusterd_join", r.plugin.newNull(joinType), attrs{
		"machine":        newString("w9"),
		"repository_url": newString("https://packages.test"),
		"repository_key": newString("mDMEAA=="),
		"version":        newString("1.0.0"),
	})

	for step, got := range map[string]hcl.Attributes{
		"plan":       decode(r.typeName, planned.PlannedState),
		"create":     decode(r.typeName, s.resource.value),
		"import":     decode(r.typeName, r.refresh(&instance{value: imported.ImportedResources[0].State}).value),
		"join token": decode("clusterd_join", join.NewState),
	} {
		if id, _ := got.GetString("cluster_id"); id != me.Cluster.ID {
			t.Errorf("%s: got the cluster_id %q, want %q", step, id, me.Cluster.ID)
		}
	}

	// A cluster that was built again has the same name and address, so only the ID tells it apart.
	previous := decode(r.typeName, s.resource.value)
	previous["cluster_id"] = newString("previous")

	read, err := r.plugin.server.ReadResource(t.Context(), &tfprotov6.ReadResourceRequest{
		TypeName:     r.typeName,
		CurrentState: r.plugin.newValue(r.valueType, attrs(previous)),
		Private:      s.resource.private,
	})
	s.must(err)

	if got := formatDiagnostics(read.Diagnostics); !strings.Contains(got, "belongs to another cluster") {
		t.Errorf("refresh in a cluster at the same address: got %q, want an error about another cluster", got)
	}
}
