package pod

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestEnvironment(t *testing.T) {
	pod := map[string]string{"CLUSTERD_POD_IP": "10.0.0.7", "CLUSTERD_NODE_NAME": "w1"}
	image := []string{"PATH=/usr/bin:/bin", "OPTIONS=-a=b"}
	contents := map[string]string{"PASSWORD": "a$(CLUSTERD_POD_IP)b"}
	for name, c := range map[string]struct {
		env  map[string]string
		text string
		want string
	}{
		"variable of the pod": {nil, "http://$(CLUSTERD_POD_IP):80", "http://10.0.0.7:80"},
		"value of a secret":   {nil, "$(PASSWORD)", "a$(CLUSTERD_POD_IP)b"},
		"declared variable": {
			map[string]string{"URL": "db://$(PASSWORD)@db", "ALL": "$(URL)/x"},
			"$(ALL)",
			"db://a$(CLUSTERD_POD_IP)b@db/x",
		},
		"unknown":            {nil, "$(date) $(NOPE)", "$(date) $(NOPE)"},
		"escaped":            {nil, "$$(CLUSTERD_POD_IP)", "$(CLUSTERD_POD_IP)"},
		"other dollar signs": {nil, "$HOME ${HOME} $$ $1 a$ $(", "$HOME ${HOME} $$ $1 a$ $("},
		"not a name":         {nil, "$(ls -l) $$(ls -l) $()", "$(ls -l) $$(ls -l) $()"},
		"dots and dashes":    {map[string]string{"cluster.name-1": "es"}, "$(cluster.name-1)", "es"},
		"override":           {map[string]string{"CLUSTERD_NODE_NAME": "mine"}, "$(CLUSTERD_NODE_NAME)", "mine"},
		"extended": {
			map[string]string{"CLUSTERD_NODE_NAME": "$(CLUSTERD_NODE_NAME).lan"},
			"$(CLUSTERD_NODE_NAME)",
			"w1.lan",
		},
		"variable of the image": {nil, "$(OPTIONS) -c", "-a=b -c"},
		"extended path":         {map[string]string{"PATH": "/opt/bin:$(PATH)"}, "$(PATH)", "/opt/bin:/usr/bin:/bin"},
		"references in a circle": {
			map[string]string{"A": "$(A)", "B": "$(C)", "C": "$(B)"},
			"$(A) $(B) $(C)",
			"$(A) $(B) $(B)",
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEnvironment(image, pod, c.env, contents)
			if got := e.expand(c.text); got != c.want {
				t.Errorf("%q became %q, want %q", c.text, got, c.want)
			}

			for key, text := range c.env {
				if value, ok := e.values[key]; !ok || !slices.Contains(e.list(), key+"="+value) {
					t.Errorf("variable %s (%q) is missing in %v", key, text, e.list())
				}
			}
		})
	}

	if len(pod) != 2 || !maps.Equal(contents, map[string]string{"PASSWORD": "a$(CLUSTERD_POD_IP)b"}) {
		t.Errorf("the inputs changed to %v and %v", pod, contents)
	}
}

// Values that refer to others several times must not take the memory of the node.
func TestReferencesInsertLimitedText(t *testing.T) {
	declared := map[string]string{"L00": strings.Repeat("x", 1000)}
	for n := 1; n < 40; n++ { // 1000 * 10^39 bytes without the limit
		declared[fmt.Sprintf("L%02d", n)] = strings.Repeat(fmt.Sprintf("$(L%02d)", n-1), 10)
	}

	e := newEnvironment(nil, map[string]string{}, declared, nil)
	if err := e.check(maxInserted); !errors.Is(err, errInvalidReference) {
		t.Errorf("the container starts: %v", err)
	}

	if size := len(strings.Join(e.list(), "")); size > 2*maxInserted {
		t.Errorf("the variables have %d bytes, want at most twice maxInserted", size)
	}

	e = newEnvironment(nil, map[string]string{}, map[string]string{"A": strings.Repeat("x", 100_000), "B": "$(A)"}, nil)
	if got := len(e.expand("$(B)")); got != 100_000 || e.check(maxInserted) != nil {
		t.Errorf("a long value became %d bytes: %v, want 100000", got, e.check(maxInserted))
	}
}

func TestVariableThatReferencesMakeTooLargeIsNamed(t *testing.T) {
	contents := map[string]string{"HALF": strings.Repeat("x", 64<<10)}

	err := newEnvironment(nil, map[string]string{}, map[string]string{"BOTH": "$(HALF)$(HALF)"}, contents).
		checkSizes(api.Container{})
	if !strings.Contains(fmt.Sprint(err), "BOTH has at least 131072 bytes") {
		t.Errorf("got %v, want an error that names BOTH", err)
	}
}
