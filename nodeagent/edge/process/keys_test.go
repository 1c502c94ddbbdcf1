//go:build linux

package process

import (
	"bytes"
	"errors"
	"os"
	"testing"
)

func TestRemovedKeysLeaveTheDisk(t *testing.T) {
	kept := &keyPair{Fingerprint: "kept"}

	for name, next := range map[string]map[string]*keyPair{
		"deleted route": {"a": kept},
		"replaced key":  {"a": kept, "b": {Fingerprint: "new"}},
	} {
		t.Run(name, func(t *testing.T) {
			file := Config{DataDir: t.TempDir()}.keyFile()
			first := map[string]*keyPair{"a": kept, "b": {Fingerprint: "removed"}}

			if err := errors.Join(file.save(first), file.save(next)); err != nil {
				t.Fatal(err)
			}

			got, err := os.ReadFile(file.journal.Path)
			if !bytes.Contains(got, []byte("kept")) || bytes.Contains(got, []byte("removed")) {
				t.Errorf("got %s (%v), want only the current keys", got, err)
			}
		})
	}
}
