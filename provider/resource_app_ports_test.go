package provider_test

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// testDroppedPorts checks which services the plan of an app names when its ports change.
func testDroppedPorts(t *testing.T, c *cluster) {
	image := newString("ports@sha256:" + strings.Repeat("1", 64))
	unknown := tftypes.NewValue(tftypes.String, tftypes.UnknownValue)

	object := func(values attrs) tftypes.Value {
		types := map[string]tftypes.Type{}
		for name, v := range values {
			types[name] = v.Type()
		}

		return tftypes.NewValue(tftypes.Object{AttributeTypes: types}, map[string]tftypes.Value(values))
	}
	ports := func(name string, port tftypes.Value) attrs { return attrs{"ports": newSingleMap(name, port)} }
	sidecar := func(image, port tftypes.Value) attrs {
		proxy := object(attrs{"image": image, "ports": newSingleMap("admin", port)})
		return attrs{"sidecars": object(attrs{"proxy": proxy})}
	}

	config := attrs{"image": image, "replicas": newNumber(0)}
	maps.Copy(config, ports("http", newString("80")))
	maps.Copy(config, sidecar(image, newString("9000")))

	app := newReleasedResource(t, c, "clusterd_app", "ports")
	app.applyPlan(app.planChange(config), config)

	for name, s := range map[string]struct{ app, target string }{
		"by-default": {"ports", ""},
		"by-name":    {"ports", "http"},
		"by-number":  {"ports", "80"},
		"sidecar":    {"ports", "9000"},
		"undeclared": {"ports", "7000"},
		"unrelated":  {"other", "80"},
	} {
		if _, err := client.Of(c.Client(), api.Services).Create(t.Context(), &api.Service{
			Meta: api.Meta{Namespace: "default", Name: name},
			Spec: api.ServiceSpec{App: s.app, Ports: map[string]api.ServicePort{"web": {Port: 80, Target: s.target}}},
		}); err != nil {
			t.Fatal(err)
		}
	}

	for name, tc := range map[string]struct {
		change       attrs
		want, advice string
	}{
		"new number":           {ports("http", newString("8080")), "by-default by-number", `target = "http"`},
		"new protocol":         {ports("http", newString("80/udp")), "by-default by-name by-number", ""},
		"new name":             {ports("www", newString("80")), "by-name", "declare both names"},
		"unknown number":       {ports("http", unknown), "", ""},
		"sidecar":              {sidecar(unknown, newString("9001")), "sidecar", `target = "admin"`},
		"unknown of a sidecar": {sidecar(image, unknown), "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			resp, err := app.plugin.server.PlanResourceChange(t.Context(), newPlanRequest(app, config, tc.change))
			if err != nil {
				t.Fatal(err)
			}

			diagnostics := formatDiagnostics(resp.Diagnostics)

			for _, d := range resp.Diagnostics {
				isError := d.Severity == tfprotov6.DiagnosticSeverityError
				if !isError || !strings.Contains(d.Detail, "CLUSTERD_ACCEPT_EFFECTS=app/default/ports ") {
					t.Errorf("got the %s %q, want an error that can be accepted", d.Severity, d.Detail)
				}
			}

			var named []string
			for _, match := range regexp.MustCompile(`service (\S+) targets:`).FindAllStringSubmatch(diagnostics, -1) {
				named = append(named, match[1])
			}

			if strings.Join(named, " ") != tc.want || !strings.Contains(diagnostics, tc.advice) {
				t.Errorf("got %q, want errors about the services %q with %q", diagnostics, tc.want, tc.advice)
			}
		})
	}

	t.Run("service of the same state", func(t *testing.T) {
		own := newReleasedResource(t, c, "clusterd_service", "own")
		delete(own.base, "wait")

		port := attrs{"port": newNumber(80), "target": newString("80")}
		spec := attrs{"app": newString("ports"), "ports": newPorts(port)}
		own.applyPlan(own.planChange(spec), spec)

		request := newPlanRequest(app, config, ports("http", newString("8080")))

		resp, err := app.plugin.server.PlanResourceChange(t.Context(), request)
		if err != nil {
			t.Fatal(err)
		}

		if !slices.ContainsFunc(resp.Diagnostics, func(d *tfprotov6.Diagnostic) bool {
			return d.Severity == tfprotov6.DiagnosticSeverityWarning && strings.Contains(d.Summary, "service own ")
		}) {
			t.Errorf("got %q, want a warning about the service own", formatDiagnostics(resp.Diagnostics))
		}
	})
}
