package server

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestRestoreKeepsOnlyAccessThatBothStatesGrant(t *testing.T) {
	meta := api.Meta{Name: "x", UID: "x"}
	token := func(hash string, expiresAt time.Time, roles ...string) api.Any {
		spec := api.TokenSpec{Hash: hash, ExpiresAt: expiresAt, Roles: roles}
		return &api.Token{Kind: api.Tokens.Name, Meta: meta, Spec: spec}
	}
	login := func(issuer string, users ...string) api.Any {
		spec := api.LoginSpec{Issuer: issuer, Rules: map[string]api.LoginRule{}}
		for _, user := range users {
			spec.Rules[user] = api.LoginRule{Claims: map[string]string{"sub": user}, Roles: []string{"admin"}}
		}

		return &api.Login{Kind: api.Logins.Name, Meta: meta, Spec: spec}
	}
	joinToken := func(uses, limit int) api.Any {
		spec := api.TokenSpec{Role: api.RoleNode, MaxUses: limit}
		return &api.Token{Kind: api.Tokens.Name, Meta: meta, Spec: spec, Status: api.TokenStatus{Uses: uses}}
	}
	node := func(uid string) api.Any { return &api.Node{Kind: api.Nodes.Name, Meta: api.Meta{Name: "x", UID: uid}} }

	var never time.Time

	for name, test := range map[string]struct {
		saved, current api.Any
		want           string
	}{
		"deleted token":    {token("a", never, "admin"), nil, "token/x"},
		"replaced secret":  {token("a", never, "admin"), token("b", never, "admin"), "token/x"},
		"fewer roles":      {token("a", never, "admin", "ci"), token("a", never, "ci"), "token/x"},
		"earlier end":      {token("a", never, "admin"), token("a", time.Unix(1, 0), "admin"), "token/x"},
		"more roles":       {token("a", never, "ci"), token("a", never, "ci", "admin"), ""},
		"same role":        {token("a", never, "ci"), token("a", never, "*/ci"), ""},
		"deleted login":    {login("a", "ann"), nil, "login/x"},
		"another issuer":   {login("a", "ann"), login("b", "ann"), "login/x"},
		"removed rule":     {login("a", "ann", "bob"), login("a", "ann", "eve"), "login/x: only the rules bob"},
		"replaced rules":   {login("a", "ann"), login("a", "eve"), "login/x"},
		"added rule":       {login("a", "ann"), login("a", "ann", "eve"), ""},
		"deleted role":     {&api.Role{Kind: api.Roles.Name, Meta: meta}, nil, "role/x"},
		"used up":          {joinToken(0, 1), joinToken(1, 1), "token/x"},
		"new limit":        {joinToken(0, 0), joinToken(0, 1), "token/x"},
		"not used since":   {joinToken(1, 2), joinToken(1, 2), ""},
		"without a limit":  {joinToken(0, 0), joinToken(5, 0), ""},
		"deleted node":     {node("a"), nil, "node/x"},
		"another machine":  {node("a"), node("b"), "node/x"},
		"same node":        {node("a"), node("a"), ""},
		"grants no access": {&api.App{Kind: api.Apps.Name, Meta: meta}, nil, ""},
	} {
		var current []api.Any
		if test.current != nil {
			current = append(current, test.current)
		}

		plan := PlanRestore([]api.Any{test.saved}, current)
		if got := strings.Join(describeRevocations(plan.Revoked), "; "); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

// useStore makes a server of start keep its state on the disk.
func useStore(t *testing.T) func(*Config) {
	peer := testkit.FreeAddress(t)

	return func(cfg *Config) {
		cfg.InMemory = false
		cfg.NoSync = true
		cfg.Peer = peer
	}
}

func TestRestoredServerRepeatsRevocations(t *testing.T) {
	t.Parallel()

	check := func(_ any, err error) {
		t.Helper()

		if err != nil {
			t.Fatal(err)
		}
	}

	ctx := t.Context()
	previous := t.TempDir()
	s, stop := start(t, previous, useStore(t))

	read := func(kind string) api.Rule { return api.Rule{Kinds: []string{kind}, Verbs: []string{"read"}} }
	role := &api.Role{
		Meta: api.Meta{Name: "ops"},
		Spec: api.RoleSpec{Rules: map[string]api.Rule{"nodes": read("nodes"), "tokens": read("tokens")}},
	}
	check(client.Of(s.system, api.Roles).Put(ctx, role))

	for _, name := range []string{"kept", "leaked"} {
		spec := api.TokenSpec{Roles: []string{"ops"}, Hash: strings.Repeat("a", 64)}
		check(client.Of(s.system, api.Tokens).Create(ctx, &api.Token{Meta: api.Meta{Name: name}, Spec: spec}))
	}

	stolen, err := client.Of(s.system, api.Nodes).Create(ctx, &api.Node{Meta: api.Meta{Name: "stolen"}})
	check(nil, err)

	snapshot, err := os.Create(filepath.Join(t.TempDir(), "cluster.snap"))
	check(nil, err)
	check(nil, snapshotSource{s}.WriteSnapshot(ctx, snapshot))
	check(nil, snapshot.Close())

	delete(role.Spec.Rules, "tokens")
	check(client.Of(s.system, api.Roles).Put(ctx, role))
	check(nil, client.Of(s.system, api.Tokens).Delete(ctx, "", "leaked", ""))
	check(nil, client.Of(s.system, api.Nodes).Delete(ctx, "", "stolen", ""))
	stop()

	saved, err := ReadSnapshot(snapshot.Name())
	check(nil, err)

	current, err := ReadDataDir(previous)
	check(nil, err)

	cfg := Config{Name: "s1", DataDir: t.TempDir(), Advertise: "127.0.0.1"}
	onDisk := useStore(t)
	onDisk(&cfg)
	check(Restore(RestoreConfig{
		Config:   cfg,
		Snapshot: snapshot.Name(),
		KeysFile: KeysPath(previous),
		Plan:     PlanRestore(saved.Objects, current.Objects),
	}))

	s, _ = start(t, cfg.DataDir, onDisk)
	check(client.Of(s.system, api.Tokens).Get(ctx, "", "kept"))

	if _, err := client.Of(s.system, api.Tokens).Get(ctx, "", "leaked"); !api.Is(err, api.NotFound) {
		t.Errorf("the revoked token: got %v, want that it does not exist", err)
	}

	if _, err := client.Of(s.system, api.Nodes).Get(ctx, "", "stolen"); !api.Is(err, api.NotFound) {
		t.Errorf("the deleted node: got %v, want that it does not exist", err)
	}

	// Its subnet is free again.
	next := &api.Node{Meta: api.Meta{Name: "next"}, Spec: api.NodeSpec{Subnet: stolen.Effective.Subnet}}
	check(client.Of(s.system, api.Nodes).Create(ctx, next))

	role, err = client.Of(s.system, api.Roles).Get(ctx, "", "ops")
	check(nil, err)

	for _, rules := range []map[string]api.Rule{role.Spec.Rules, role.Effective.Rules} {
		if got := slices.Collect(maps.Keys(rules)); !slices.Equal(got, []string{"nodes"}) {
			t.Errorf("the role has the rules %q, want only nodes", got)
		}
	}
}
