package api

import (
	"fmt"
	"strings"
	"testing"
)

func TestPatternsThatAreCostlyToCompileAreRefused(t *testing.T) {
	for _, c := range []struct {
		pattern string
		rules   int
		want    string // in the error
	}{
		{`(?i)^/u/[a-z0-9-]+$`, 100, ""},
		{`(?i)^/café/\pL+$`, 20, ""},
		{`^/[à-ÿ]+`, 100, ""},
		{"(?i)[B-\U0001e942]", 1, "plain ASCII"},
		{`^(?si:[]B-\x{1e942}])`, 1, "plain ASCII"},
		{`^\pL{500}$`, 1, "too large"},
		{"[" + strings.Repeat(`\pL`, 80) + "]", 2, "too large"},
		{"[" + strings.Repeat(`\PL`, 80), 2, "too large"},
		{"(?i)[" + strings.Repeat(`\w`, 120) + "]", maxRules, "too large"},
	} {
		spec := RouteSpec{Hosts: []string{"shop.test"}, Service: "web", Paths: map[string]RoutePath{}}
		for i := range c.rules {
			spec.Paths[fmt.Sprint("/", i)] = RoutePath{Pattern: c.pattern}
		}

		if err := spec.Validate(); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%d times %.40s: got %v, want %q", c.rules, c.pattern, err, c.want)
		}
	}
}
