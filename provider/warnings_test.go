//go:build !race

package provider_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/hashicorp/terraform-plugin-testing/helper/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
)

// testMissingObjects checks that a missing object is a warning for an existing resource, and none for a new one.
func testMissingObjects(t *testing.T, c *cluster) {
	p, _ := newPlugin(t, c.buildSettings())
	app := attrs{
		"name":      newString("web"),
		"namespace": newString(c.createNamespace(t)),
		"image":     newString("nginx:1"),
		"replicas":  newNumber(0),
	}

	created := p.create("clusterd_app", app)
	if len(created.Diagnostics) > 0 {
		t.Fatal(formatDiagnostics(created.Diagnostics))
	}

	state, err := created.NewState.Unmarshal(p.getSchema("clusterd_app").ValueType())
	if err != nil {
		t.Fatal(err)
	}

	refer := func(to string) tftypes.Value {
		return tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, map[string]tftypes.Value{"A": newString(to)})
	}

	for want, change := range map[string]attrs{
		"Config flags does not exist yet":        {"configs": refer("flags/level")},
		"The secret in secrets.A does not exist": {"secrets": refer("db/url")},
		"No digest for image private:1":          {"image": newString("private:1"), "pull_secret": newString("hub")},
		`Namespace "never" does not exist`:       {"namespace": newString("never")},
		`Namespace "never" does not allow host networking`: {
			"namespace":    newString("never"),
			"host_network": tftypes.NewValue(tftypes.Bool, true),
		},
	} {
		config := maps.Clone(app)
		maps.Copy(config, change)

		if _, _, got := p.planChange("clusterd_app", state, config); !strings.Contains(got, want) {
			t.Errorf("existing app: got %q, want the warning %q", got, want)
		}

		config["name"] = newString("new")
		if got := p.planDiagnostics("clusterd_app", config); got != "" {
			t.Errorf("new app: got %q, want no warning", got)
		}
	}

	// Their apply waits for no pod that could fail.
	for kind, idle := range map[string]attrs{
		"clusterd_app": {"wait": tftypes.NewValue(tftypes.Bool, false)},
		"clusterd_job": {"schedule": newString("0 0 1 1 *")},
	} {
		config := attrs{"name": newString("idle"), "namespace": app["namespace"]}
		config["secrets"] = refer("misspelt/url")
		config["image"], config["pull_secret"] = newString("private:1"), newString("hub")
		maps.Copy(config, idle)

		got := formatDiagnostics(p.create(kind, config).Diagnostics)
		for _, want := range []string{"The secret in secrets.A does not", "The secret in pull_secret does not"} {
			if !strings.HasPrefix(got, "warning") || !strings.Contains(got, want) {
				t.Errorf("apply of %s: got %q, want the warning %q", kind, got, want)
			}
		}
	}
}

// runWithoutWarnings runs a plan, apply or destroy, and fails the test if it fails or prints a warning.
func (w *workspace) runWithoutWarnings(args ...string) {
	w.t.Helper()

	out := w.run(0, args...)
	if warnings := guidetest.ListWarnings(out); len(warnings) > 0 {
		w.t.Errorf("terraform %s: got the warnings %q, want none:\n%s", args[0], warnings, out)
	}
}

// applyWithoutWarnings applies the workspace, and checks that the next plan is empty. Neither may warn.
func (w *workspace) applyWithoutWarnings() {
	w.t.Helper()

	w.runWithoutWarnings("apply", "-auto-approve")
	w.runWithoutWarnings("plan", "-detailed-exitcode")
}

// applyWithoutWarnings is like apply, but fails the test if a step or the final destroy has a warning.
func applyWithoutWarnings(t *testing.T, steps ...resource.TestStep) {
	t.Helper()
	applyThrough(t, func(s *server) tfprotov6.ProviderServer { return quietServer{s, t} }, resource.TestCase{}, steps)
}

// quietServer is a provider that fails the test if a refresh, plan or apply has a diagnostic.
type quietServer struct {
	*server
	test *testing.T
}

func (s quietServer) PlanResourceChange(
	ctx context.Context, req *tfprotov6.PlanResourceChangeRequest,
) (*tfprotov6.PlanResourceChangeResponse, error) {
	resp, err := s.server.PlanResourceChange(ctx, req)
	if err == nil {
		s.checkQuiet("plan of "+req.TypeName, resp.Diagnostics)
	}

	return resp, err
}

func (s quietServer) ApplyResourceChange(
	ctx context.Context, req *tfprotov6.ApplyResourceChangeRequest,
) (*tfprotov6.ApplyResourceChangeResponse, error) {
	resp, err := s.server.ApplyResourceChange(ctx, req)
	if err == nil {
		s.checkQuiet("apply of "+req.TypeName, resp.Diagnostics)
	}

	return resp, err
}

func (s quietServer) ReadResource(
	ctx context.Context, req *tfprotov6.ReadResourceRequest,
) (*tfprotov6.ReadResourceResponse, error) {
	resp, err := s.server.ReadResource(ctx, req)
	if err == nil {
		s.checkQuiet("refresh of "+req.TypeName, resp.Diagnostics)
	}

	return resp, err
}

func (s quietServer) checkQuiet(step string, diags []*tfprotov6.Diagnostic) {
	isUnexpected := func(d *tfprotov6.Diagnostic) bool { return !guidetest.IsExpectedWarning(d.Summary) }

	if slices.ContainsFunc(diags, isUnexpected) {
		s.test.Errorf("%s: got %s, want no diagnostics", step, formatDiagnostics(diags))
	}
}
