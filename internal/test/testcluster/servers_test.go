package testcluster

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestAnyServerMayFail (properties P1 and P2) increments a counter with compare-and-swap
// from many clients of three servers, while the leader is killed repeatedly. No
// acknowledged increment may be lost or counted twice, no client may read an older value
// than before from any server, and pods must not be affected.
func TestAnyServerMayFail(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Servers: 3, Separate: true, Nodes: 1})
	c.awaitVoters("s1", "s2", "s3")

	app := newApp("fake/run", 1)
	mustCreate(t, c.Client(), api.Apps, app)

	pod := c.awaitOnlyPod()

	counter := startCounter(t, c, 1)

	for round := range 3 {
		counter.awaitIncrements("clients continue to increment")

		leader := c.Leader()
		leader.Kill()
		counter.awaitIncrements(fmt.Sprintf("round %d: clients continue to increment without %s", round, leader.name))
		leader.Start()
	}

	counter.check()

	if now := c.awaitOnlyPod(); now.Meta.UID != pod.Meta.UID || now.Status.Restarts() != 0 {
		t.Errorf("got the pod %+v, want the same one without restarts", now)
	}
}

// TestServersJoinAndLeave checks that a new server can replace a failed one without loss of
// data, that deleting a server removes its vote, and that servers cannot be deleted if the
// rest would lose its majority.
func TestServersJoinAndLeave(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Servers: 3})
	servers := client.Of(c.Client(), api.Servers)

	mustCreate(t, c.Client(), api.Namespaces, newNamespace("kept"))

	c.awaitVoters("s1", "s2", "s3")
	c.Servers[2].Kill()
	c.awaitRole("s3", api.ServerDead)

	err := retryUnready(t, func() error { return servers.Delete(t.Context(), "", "s2", "") })
	if !api.Is(err, api.Conflict) {
		t.Errorf("delete of a server that is needed for the majority: got %v, want a conflict", err)
	}

	c.AddServer()
	c.awaitVoters("s4")
	c.awaitRole("s3", "")

	// The first server can be deleted like any other.
	c.Await("there are three servers", func(ctx context.Context) (bool, error) {
		all, _, err := servers.List(ctx, "", nil)
		return len(all) == 3, err
	})

	c.deleteServer("s1")
	c.Await("s1 has exited", func(context.Context) (bool, error) { return c.Servers[0].HasExited(), nil })
	c.Servers[0].Kill() // the error of its exit is expected

	rest := c.Client()
	if err := rest.SetAddresses([]string{c.URLs()[3], c.URLs()[1]}); err != nil {
		t.Fatal(err)
	}

	c.Await("the other servers continue", func(ctx context.Context) (bool, error) {
		_, err := client.Of(rest, api.Namespaces).Create(ctx, newNamespace("after"))
		return err == nil || api.Is(err, api.Conflict), err
	})

	if _, err := getObject(t, rest, api.Namespaces, "", "kept"); err != nil {
		t.Error(err)
	}
}

// TestSnapshotAndRecovery restores a snapshot with all objects and secrets, and checks that
// running pods continue. It also checks that after two of three servers are lost, the third
// one continues after `recover`, and others can join it again.
func TestSnapshotAndRecovery(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Servers: 3, Nodes: 1})
	app := newApp("fake/run", 1)
	newSecret := func() *api.Secret {
		return &api.Secret{
			Meta: api.Meta{Name: "db", Namespace: "default"},
			Spec: api.SecretSpec{Data: map[string]string{"key": "s3cr3t"}},
		}
	}

	mustCreate(t, c.Client(), api.Secrets, newSecret())
	mustCreate(t, c.Client(), api.Apps, app)

	before := c.awaitOnlyPod()
	checkUnaffected := func(when string) {
		t.Helper()

		pods := client.Of(c.Client(), api.Pods) // the restore replaces the admin token
		c.Await(when+": the pod is the same and ready", func(ctx context.Context) (bool, error) {
			all, _, err := pods.List(ctx, "default", nil)

			return len(all) == 1 && all[0].Meta.UID == before.Meta.UID && all[0].Status.Ready &&
				all[0].Status.Restarts() == 0, err
		})

		// The hash matches only if the server has the keys.
		var secret *api.Secret

		err := retryUnready(t, func() (err error) {
			secret, err = client.Of(c.Client(), api.Secrets).Put(t.Context(), newSecret())
			return err
		})
		if err != nil || secret.Meta.Generation != 1 {
			t.Errorf("%s: got the secret %+v (%v), want generation 1", when, secret, err)
		}
	}
	checkOneAdminToken := func(when string) {
		t.Helper()

		admins := 0
		for _, tok := range mustList(t, c.Client(), api.Tokens) {
			if tok.Spec.IsAdmin() {
				admins++
			}
		}

		if admins != 1 {
			t.Errorf("%s: got %d admin tokens, want 1", when, admins)
		}
	}
	checkOneAdminToken("with three servers")
	file := filepath.Join(t.TempDir(), "all.snap")
	saveSnapshot(t, c.Client(), file)

	last := mustCreate(t, c.Client(), api.Namespaces, newNamespace("after"))

	// The other two servers may have committed it without the first one.
	if _, err := getObject(t, c.ClientOf(c.URL()), api.Namespaces, "", "after"); err != nil {
		t.Fatal(err)
	}

	for _, s := range c.Servers[1:] {
		s.Kill()
	}

	c.Servers[0].Kill()

	// The other servers must not be sent to the previous peer address.
	c.addresses[0].peer = testkit.FreeAddress(t)

	cfg := server.Config{
		Name:    "s1",
		DataDir: c.dir,
		Listen:  c.addresses[0].api,
		Peer:    c.addresses[0].peer,
		Gossip:  c.addresses[0].gossip,
		NoSync:  true,
	}
	if err := server.Recover(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}

	c.Servers[0].Start()
	c.Await("s1 is the only server and the leader", func(ctx context.Context) (bool, error) {
		all, _, err := client.Of(c.Client(), api.Servers).List(ctx, "", nil)
		return len(all) == 1 && all[0].Status.Role == api.ServerLeader, err
	})

	if _, err := getObject(t, c.Client(), api.Namespaces, "", "after"); err != nil {
		t.Errorf("after the recovery: %v", err)
	}

	// Nodes may have seen later revisions at the lost servers.
	next := mustCreate(t, c.Client(), api.Namespaces, newNamespace("recovered"))
	if got, least := next.Meta.Revision, last.Meta.Revision+1e9; got < least {
		t.Errorf("after the recovery the store continues at revision %d, want at least %d", got, least)
	}

	checkUnaffected("after the recovery")
	c.AddServer()
	c.awaitVoters("s4")

	c.Servers[3].Kill()
	c.Servers[0].Kill()

	for _, gone := range []string{"store", "keys.json", "identity", server.AdminTokenFile} {
		if err := os.RemoveAll(filepath.Join(c.dir, gone)); err != nil {
			t.Fatal(err)
		}
	}

	_, err := server.Restore(server.RestoreConfig{Config: cfg, Snapshot: file, Passphrase: "wrong"})
	if err == nil || !strings.Contains(err.Error(), "passphrase") {
		t.Errorf("restore with a wrong passphrase: got %v, want an error about it", err)
	}

	_, err = server.Restore(server.RestoreConfig{Config: cfg, Snapshot: file, Passphrase: "a passphrase"})
	if err != nil {
		t.Fatal(err)
	}

	c.Servers[0].Start()
	checkUnaffected("after the restore")
	checkOneAdminToken("after the restore")

	if _, err := getObject(t, c.Client(), api.Namespaces, "", "after"); !api.Is(err, api.NotFound) {
		t.Errorf("an object that was created after the snapshot exists: %v", err)
	}
}

func saveSnapshot(t *testing.T, c *client.Client, file string) {
	t.Helper()

	var resp *http.Response

	err := retryUnready(t, func() (err error) {
		resp, err = c.Do(t.Context(), client.Request{
			Method: http.MethodPost,
			Path:   "/v1/snapshot",
			Body:   []byte(`{"passphrase":"a passphrase"}`),
		})

		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	defer resp.Body.Close()

	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}

	if bytes.Contains(b, []byte("s3cr3t")) || bytes.Contains(b, []byte("PRIVATE KEY")) {
		t.Error("the snapshot contains a secret in plain text")
	}

	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := server.OpenSnapshot(file, ""); err != nil {
		t.Error(err)
	}

	b[len(b)/2] ^= 1
	broken := file + ".broken"
	if err := os.WriteFile(broken, b, 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := server.OpenSnapshot(broken, ""); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("open of a damaged snapshot: got %v, want that it is damaged", err)
	}
}
