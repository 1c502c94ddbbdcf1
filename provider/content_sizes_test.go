//go:build !race

package provider_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestPlanChecksSizesOfNewContents plans apps with a config and a secret that the cluster does not have yet.
func TestPlanChecksSizesOfNewContents(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	p, _ := newPlugin(t, c.buildSettings())

	newMap := func(key, value string) tftypes.Value {
		entries := map[string]tftypes.Value{key: newString(value)}
		return tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, entries)
	}

	large := newMap("bundle", strings.Repeat("x", 128<<10))
	p.plan("clusterd_config", attrs{"name": newString("trust"), "data": large})
	p.plan("clusterd_secret", attrs{"name": newString("trust"), "data_wo": large})

	mountMany := func(count int) tftypes.Value {
		files := attrs{}
		for i := range count {
			files[fmt.Sprint("/ca", i)] = newStringObject("config", "trust/bundle")
		}

		return newObject(files)
	}

	const tooLarge = "variable CAS has at least 131072 bytes, but Linux allows 131067"

	for name, test := range map[string]struct {
		config attrs
		want   string
	}{
		"variable of a config": {attrs{"configs": newMap("CAS", "trust/bundle")}, tooLarge},
		"variable of a secret": {attrs{"secrets": newMap("CAS", "trust/bundle")}, tooLarge},
		"another version":      {attrs{"configs": newMap("CAS", "trust/bundle@0123456789abcdef")}, ""},
		"one file":             {attrs{"files": mountMany(1)}, ""},
		"too many files":       {attrs{"files": mountMany(64)}, "the limit is 8Mi"},
	} {
		test.config["name"] = newString("web")
		test.config["image"] = newString("nginx:1")
		test.config["replicas"] = newNumber(0)

		got := p.planDiagnostics("clusterd_app", test.config)
		if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
