//go:build !race

package provider_test

import (
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestBaselineApplies applies the examples and guides of the baseline that differ from today's, as TestAcceptance
// applies those. It has its own cluster, because both versions of an example have the same hosts and ports.
func TestBaselineApplies(t *testing.T) {
	requireTerraform(t)

	manual := baseline.Extract(t, "README.md", "docs/guides", "examples")
	if !manual.ShouldApply("README.md", "docs/guides", "examples") {
		return
	}

	c := &cluster{
		Cluster:  testcluster.Start(t, testcluster.Config{Nodes: 3}),
		provider: sync.OnceValue(func() string { return buildProvider(t) }),
		manual:   manual,
	}
	for _, test := range []struct {
		name  string
		run   func(*testing.T, *cluster)
		reads []string
	}{
		{"Examples", testExamples, []string{"examples/resources"}},
		{"DataSources", testDataSources, []string{"examples/data-sources", "examples/functions"}},
		{"ProviderExample", testProviderExample, []string{"examples/provider", "docs/guides/install.md"}},
		{"NginxExample", testNginxExample, []string{"examples/nginx"}},
		{"DjangoExample", testDjangoExample, []string{"examples/django", "examples/modules"}},
		{"Modules", testModules, []string{"examples/modules"}},
		{"ModuleExamples", testModuleExamples, []string{"examples/modules"}},
		{"GuideExamples", testGuideExamples, []string{"docs/guides"}},
		{"GuideResources", testGuideResources, slices.Collect(maps.Keys(guidesWithMachines))},
	} {
		if manual.ShouldApply(test.reads...) {
			t.Run(test.name, func(t *testing.T) {
				t.Parallel()
				test.run(t, c)
			})
		}
	}
}

// TestBaselineIsValid validates the declarations in the examples and guides of the baseline that differ from today's.
// It needs no Terraform, and also covers those that TestBaselineApplies leaves out.
func TestBaselineIsValid(t *testing.T) {
	t.Parallel()

	manual := baseline.Extract(t, "README.md", "docs/guides", "examples")
	files := slices.DeleteFunc(listFiles(t, manual, "."), func(file string) bool {
		name := filepath.ToSlash(strings.TrimPrefix(file, manual.Path(".")+string(filepath.Separator)))
		if path.Ext(name) == ".tf" { // it has the variables of its directory
			name = path.Dir(name)
		}

		return !manual.ShouldApply(name)
	})

	for _, d := range readDeclarations(t, files) {
		schema, err := readSchema()
		if err != nil {
			t.Fatal(err)
		}

		p := &plugin{t, newServer(t), schema}
		if missing := findMissingName(p.getSchemaOf(d), d); missing != "" {
			t.Errorf("%s: the provider has no %s", d.source, missing)
			continue
		}

		e := exampleTest{plugin: p, declaration: d, wire: p.getWireFormat(d)}
		if diags := e.validate(d.arguments); slices.ContainsFunc(diags, isError) {
			t.Errorf("%s: got %s, want no error", d.source, formatDiagnostics(diags))
		}
	}
}

// findMissingName returns the type or an argument of a declaration that Terraform itself would refuse, or "".
func findMissingName(schema *tfprotov6.Schema, d declaration) string {
	if schema == nil {
		return d.mode + " " + d.kind
	}

	for name := range d.arguments.Type().AttributeTypes() {
		hasName := func(a *tfprotov6.SchemaAttribute) bool { return a.Name == name }
		if !slices.ContainsFunc(schema.Block.Attributes, hasName) {
			return d.kind + "." + name
		}
	}

	return ""
}
