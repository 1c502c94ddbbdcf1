//go:build linux

package dev

import (
	"strings"
	"testing"
)

func TestInCgroup(t *testing.T) {
	file := "9:memory:/clusterd/demo/w1/pod\n0::/user.slice\n"
	for group, want := range map[string]bool{
		"/clusterd/demo/w1": true, "/clusterd/demo": true, "/clusterd/demo/w1/pod": true,
		"/clusterd/demo/w": false, "/clusterd/dem": false, "/clusterd/demo/w2": false,
	} {
		if got := inCgroup(file, group); got != want {
			t.Errorf("%s: %v", group, got)
		}
	}
}

// TestScopeExcludesThisMachine checks that the scope of a cluster that does not exist contains
// no processes of this machine.
func TestScopeExcludesThisMachine(t *testing.T) {
	c, err := Open(Config{Name: "nosuchcluster"})
	if err != nil {
		t.Fatal(err)
	}

	terr, err := c.scopeOf(Member{Name: "w1"})
	if err != nil || len(terr.namespaces) != 0 {
		t.Errorf("%+v %v", terr, err)
	}

	pids, err := terr.listProcesses()
	if err != nil || len(pids) != 0 {
		t.Errorf("processes of a cluster that does not exist: %v (%v)", pids, err)
	}

	if _, err := c.Plan(); err == nil || !strings.Contains(err.Error(), "clusterd dev up") {
		t.Errorf("plan: %v", err)
	}
}
