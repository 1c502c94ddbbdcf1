//go:build linux

package supervisor

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

func TestRuntimeChangesOnlyWithoutPods(t *testing.T) {
	const socket = "/run/other/containerd.sock"

	previous := choice.Runtime{Kind: choice.Docker, Address: socket}

	for name, test := range map[string]struct {
		configured choice.Runtime
		hasPods    bool
		isRefused  bool
	}{
		"without pods":           {choice.Runtime{Kind: choice.Builtin}, false, false},
		"to the built-in one":    {choice.Runtime{Kind: choice.Builtin}, true, true},
		"to CRI at its socket":   {choice.Runtime{Kind: choice.CRI, Address: socket}, true, true},
		"to another socket":      {choice.Runtime{Kind: choice.Docker, Address: "/run/new.sock"}, true, true},
		"to its other name":      {choice.Runtime{Kind: choice.Containerd, Address: socket}, true, false},
		"its socket is not back": {choice.Runtime{Kind: choice.Docker}, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestSupervisor(t, JoinConfig{})
			s.cfg.Runtime = test.configured

			if err := statefile.Write(s.runtimeFile(), previous); err != nil {
				t.Fatal(err)
			}

			if test.hasPods {
				startShim(t, s)
			}

			err := s.chooseRuntime()
			if !test.isRefused {
				if err != nil {
					t.Errorf("got %v, want no error", err)
				}

				return
			}

			if err == nil || !strings.Contains(err.Error(), previous.String()) {
				t.Errorf("got %v, want a refusal that names %s", err, previous)
			}

			// The way out needs the previous runtime, whatever the settings say.
			if err := s.usePreviousRuntime(); err != nil {
				t.Fatal(err)
			}

			if err := s.chooseRuntime(); err != nil {
				t.Errorf("for stop-pods: got %v, want no error", err)
			}
		})
	}
}
