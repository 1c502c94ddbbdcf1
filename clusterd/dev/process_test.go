//go:build linux

package dev

import (
	"os"
	"strings"
	"testing"
)

func TestParseStat(t *testing.T) {
	s, err := parseStat([]byte("42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 10 11"))
	if err != nil || s.state != 'S' || s.start != 987654 {
		t.Errorf("%+v %v", s, err)
	}

	if _, err := parseStat([]byte("nothing")); err == nil {
		t.Error("parseStat accepted invalid input")
	}

	if s, err := readStat(os.Getpid()); err != nil || s.state == 'Z' || s.start == 0 {
		t.Errorf("stat of this process: %+v %v", s, err)
	}
}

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
