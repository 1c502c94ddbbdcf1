package provider_test

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// TestPlanOfTaintedResource plans the create of an object that exists, in the state that has it and in another one.
// An object that has worked gets the same warning in both, because its resource may have been renamed.
func TestPlanOfTaintedResource(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}

	const (
		silent  = "^$"
		untaint = `^error .*protected from deletion: Its first apply has failed.*terraform untaint`
		another = "(?s)already exists.*another configuration"
	)

	for name, test := range map[string]struct{ kind, image, want string }{
		"failed-app":     {"clusterd_app", "cannot-start:1", silent},
		"failed-job":     {"clusterd_job", "cannot-start:1", silent},
		"unfinished-job": {"clusterd_job", "nginx:1", silent},
		"unfinished-app": {"clusterd_app", "nginx:1", silent},
		"protected":      {"clusterd_app", "cannot-start:1", untaint},
		"healthy-app":    {"clusterd_app", "nginx:1", another},
		"ended-job":      {"clusterd_job", "exit-0:1", another},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			config := attrs{"name": newString(name), "image": newString(test.image)}
			if test.kind == "clusterd_app" {
				config["update"] = newStringObject("healthy_for", "0s")
				config["deletion_protection"] = tftypes.NewValue(tftypes.Bool, name == "protected")
			} else {
				config["retries"] = newNumber(0)
			}

			if strings.HasPrefix(name, "unfinished") {
				config["timeouts"] = newStringObject("create", "100ms")
			}

			if name == "unfinished-app" {
				config["update"] = newStringObject("healthy_for", "1h")
			}

			first, _ := newPlugin(t, c.buildSettings())
			created := first.create(test.kind, config)

			other := first.startNext(c.buildSettings())
			if got := other.planDiagnostics(test.kind, config); !regexp.MustCompile(another).MatchString(got) {
				t.Errorf("another state: got %q, want %s", got, another)
			}

			same := first.startNext(c.buildSettings())
			same.upgrade(test.kind, name, created.NewState)

			if got := same.planDiagnostics(test.kind, config); !regexp.MustCompile(test.want).MatchString(got) {
				t.Errorf("the same state: got %q, want %s", got, test.want)
			}
		})
	}
}

// upgrade shows the provider a resource of the state, as Terraform does before it plans the resource.
func (p *plugin) upgrade(kind, name string, state *tfprotov6.DynamicValue) {
	p.t.Helper()

	value, err := state.Unmarshal(p.schema.ResourceSchemas[kind].ValueType())
	if err != nil {
		p.t.Fatal(err)
	}

	claim, _ := hcl.GetAttributes(value).GetString("claim")
	raw, _ := json.Marshal(map[string]string{"name": name, "namespace": "default", "claim": claim})

	request := &tfprotov6.UpgradeResourceStateRequest{TypeName: kind, RawState: &tfprotov6.RawState{JSON: raw}}
	if _, err := p.server.UpgradeResourceState(p.t.Context(), request); err != nil {
		p.t.Fatal(err)
	}
}
