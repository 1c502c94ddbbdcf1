package apiserver

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestOpenStoreAtLevel checks that a server opens the store of a cluster at its own level or one
// level below.
func TestOpenStoreAtLevel(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()

	set, err := keys.New("test")
	if err != nil {
		t.Fatal(err)
	}

	open := func(level int) error {
		conf := etcdConfig(t, filepath.Join(dir, "store"))
		conf.NoSync = true

		cfg := Config{Name: "s1", Version: "0.9", Level: level, Store: openEtcd(t, conf), Keys: set}

		s, err := Open(t.Context(), cfg)
		if err != nil {
			return err
		}

		return s.Close()
	}
	for _, tc := range []struct {
		level int
		want  string
	}{
		{3, ""}, {3, ""}, {4, ""},
		{
			2,
			"the cluster is at level 3 (set by server s1, version 0.9), " +
				"but this server (version 0.9) supports level 2: this server's version is too old",
		},
		{5, "supports level 5: this server's version is too new for the cluster"},
	} {
		err := open(tc.level)
		if (err == nil) != (tc.want == "") || !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("open at level %d: got %v, want %q", tc.level, err, tc.want)
		}
	}
}

// TestJoinAtLevel checks that a server with an unsupported level cannot join, and does not use up
// its join token.
func TestJoinAtLevel(t *testing.T) {
	c := startTLS(t, Config{Level: 3})
	tok := c.token(t, api.TokenSpec{Role: api.RoleServer, MaxUses: 1})
	for level, want := range map[int]string{
		1: "supports level 1: this server's version is too old", 2: "version is too old", 5: "version is too new",
		// the level is accepted, and the next check fails
		3: "keeps its state in memory", 4: "keeps its state in memory",
	} {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) {
			_, err := pki.Join(t.Context(), c.addr, tok, pki.JoinRequest{Role: pki.Server, Name: "s2", Level: level})
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}
