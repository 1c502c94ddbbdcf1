package api

import (
	"fmt"
	"regexp/syntax"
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
		{`^\pL{500}$`, 30, "too large"},
		{"[" + strings.Repeat(`\pL`, 80) + "]", 11, "too large"},
		{"[" + strings.Repeat(`\PL`, 80), 11, "too large"},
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

// buildPatternRoute returns a route with a rule for each number, which replaces # in the pattern.
func buildPatternRoute(pattern string, rules int) RouteSpec {
	spec := RouteSpec{Hosts: []string{"shop.test"}, Service: "web", Paths: map[string]RoutePath{}}
	for i := range rules {
		spec.Paths[fmt.Sprint("r", i)] = RoutePath{Pattern: strings.ReplaceAll(pattern, "#", fmt.Sprint(i))}
	}

	return spec
}

const uuidPattern = `[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}`

var ordinaryPatterns = []string{
	`^/blog/category-#/([0-9]{4})/([a-z0-9-]+)/?$`,
	`^/users/(` + uuidPattern + `)/report-#$`,
	`^/shop-#/([^/]+)/orders/(` + uuidPattern + `)$`,
	`^/files-#/([a-z0-9-]{1,255})$`,
	`(?i)^/old-#/(\pL+)/(.*)`,
	`^/(en|de|fr)/page-#/(.*)$`,
	`^/([^/]+)/page-#$`,
	`\.ext#$`,
}

func TestRouteHoldsHundredsOfOrdinaryPatterns(t *testing.T) {
	for _, pattern := range ordinaryPatterns {
		if err := buildPatternRoute(pattern, 300).Validate(); err != nil {
			t.Errorf("300 times %s: got %v, want no error", pattern, err)
		}
	}
}

func TestPatternsThatOnePathCanReachAreBounded(t *testing.T) {
	for pattern, want := range map[string]string{
		`^/a#/.*[ab]{200}$`:     "",
		`^/a/.*[ab]{200}#$`:     "got 4111 for 20 rules at /a/",
		`(?i)^/a/.*[ab]{200}#$`: "got 4111 for 20 rules at /a/",
		`[ab]{200}#`:            "for 20 rules at /:",
		`^/a#|[ab]{200}`:        "for 20 rules at /:",
	} {
		err := buildPatternRoute(pattern, 20).Validate()
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("20 times %s: got %v, want %q", pattern, err, want)
		}
	}
}

// TestPatternSizeIsThatOfItsProgram compares the estimate with the compiler of package regexp.
func TestPatternSizeIsThatOfItsProgram(t *testing.T) {
	for _, pattern := range append([]string{`^(a|bc){2,}(x{3,5}y?){0,7}\b`}, ordinaryPatterns...) {
		parsed, err := parsePattern(pattern)
		if err != nil {
			t.Fatal(err)
		}

		program, err := syntax.Compile(parsed.Simplify())
		if err != nil {
			t.Fatal(err)
		}

		want := -2 // every program has one instruction to fail, and one to match
		for _, instruction := range program.Inst {
			want += 1 + len(instruction.Rune)/runesPerStep
		}

		var cost patternCost
		if cost.add(parsed, anyOffset); cost.size != want {
			t.Errorf("%s: got %d steps, want %d", pattern, cost.size, want)
		}
	}
}

func TestCompiledPatternsTakeQuota(t *testing.T) {
	if got := buildPatternRoute(`^/#/[a-z]{1,255}$`, 100).Charge()[QuotaObjectBytes]; got < 100*64<<10 {
		t.Errorf("got %d bytes, want at least 64 KiB for each of 100 patterns", got)
	}
}
