//go:build linux

package dev

import (
	"strings"
	"testing"

	"github.com/prometheus/procfs"
)

func TestInCgroup(t *testing.T) {
	groups := []procfs.Cgroup{{Path: "/clusterd/demo/w1/pod"}, {Path: "/user.slice"}}
	for group, want := range map[string]bool{
		"/clusterd/demo/w1": true, "/clusterd/demo": true, "/clusterd/demo/w1/pod": true,
		"/clusterd/demo/w": false, "/clusterd/dem": false, "/clusterd/demo/w2": false,
	} {
		t.Run(group, func(t *testing.T) {
			if got := isInCgroup(groups, group); got != want {
				t.Errorf("isInCgroup = %t, want %t", got, want)
			}
		})
	}
}

// TestScopeExcludesThisMachine checks that the scope of a cluster that does not exist contains
// no processes of this machine.
func TestScopeExcludesThisMachine(t *testing.T) {
	c, err := Open(Config{Name: "nosuchcluster"})
	if err != nil {
		t.Fatal(err)
	}

	scope, err := c.scopeOf(Member{Name: "w1"})
	if err != nil || len(scope.namespaces) != 0 {
		t.Errorf("got %+v (%v), want no namespaces", scope, err)
	}

	pids, err := scope.listProcesses()
	if err != nil || len(pids) != 0 {
		t.Errorf("processes of a cluster that does not exist = %v (%v), want none", pids, err)
	}

	if _, err := c.Plan(); err == nil || !strings.Contains(err.Error(), "clusterd dev up") {
		t.Errorf("plan: got %v, want the advice to run clusterd dev up", err)
	}
}
