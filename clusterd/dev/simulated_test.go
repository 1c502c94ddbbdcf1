package dev

import (
	"path/filepath"
	"testing"
)

func TestSimulatedClusterThatFailsToStartIsRemoved(t *testing.T) {
	s := &Simulated{
		cfg: Config{Name: "broken", Exe: "/no/such/program", Printf: t.Logf},
		dir: filepath.Join(t.TempDir(), "broken"),
	}

	if err := s.Up(t.Context(), Size{Nodes: 1, Servers: 1}); err == nil || s.Exists() {
		t.Errorf("got the error %v and exists = %t, want an error and no cluster", err, s.Exists())
	}
}
