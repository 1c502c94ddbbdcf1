//go:build !race

package provider_test

import (
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestResourcesOfAnotherCluster checks that each step of each resource type fails by itself, because Terraform skips
// some with a saved plan or -refresh=false.
func TestResourcesOfAnotherCluster(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	p, _ := newPlugin(t, c.buildSettings())

	for kind, schema := range p.schema.ResourceSchemas {
		values := attrs{"id": newString("cluster"), "cluster_id": newString("staging1")}
		if kind != "clusterd_join" {
			values["name"] = newString("cluster")
		}

		state := p.newValue(schema.ValueType(), values)
		null := p.newNull(schema.ValueType())

		read, err := p.server.ReadResource(t.Context(),
			&tfprotov6.ReadResourceRequest{TypeName: kind, CurrentState: state})
		if err != nil {
			t.Fatal(err)
		}

		steps := map[string][]*tfprotov6.Diagnostic{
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
