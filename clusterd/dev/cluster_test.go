//go:build linux

package dev

import (
	"testing"
)

func TestClusterCannotTakeTheDirectoryOfProviders(t *testing.T) {
	if _, err := Open(Config{Name: "terraform"}); err == nil {
		t.Error("got a cluster whose purge would delete the providers of all others, want an error")
	}
}
