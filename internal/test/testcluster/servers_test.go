package testcluster

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// serverRole returns the role of a server, or "" if there is no such server.
func serverRole(ctx context.Context, c *client.Client, name string) api.ServerRole {
	s, err := client.Of(c, api.Servers).Get(ctx, "", name)
	if err != nil {
		return ""
	}

	return s.Status.Role
}

// TestAnyServerMayFail (properties P1 and P2) increments a counter with compare-and-swap
// from many clients of three servers, while the leader is killed repeatedly. No
// acknowledged increment may be lost or counted twice, no client may read an older value
// than before from any server, and pods must not be affected.
func TestAnyServerMayFail(t *testing.T) {
	t.Parallel()

	c := Start(t, Config{Servers: 3, Separate: true, Nodes: 1})
	for _, name := range []string{"s1", "s2", "s3"} {
		c.Await(name+" has a vote", func(ctx context.Context) (bool, error) {
			role := serverRole(ctx, c.Client(), name)
			return role == api.ServerVoter || role == api.ServerLeader, nil
		})
	}

	one := 1

	app := &api.App{
		Meta: api.Meta{Name: "web", Namespace: "default"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "fake/run"}},
			Replicas:    &one,
		},
	}
	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	var pod api.Pod
	c.Await("the pod runs", func(ctx context.Context) (bool, error) {
		pods, _, err := client.Of(c.Client(), api.Pods).List(ctx, "default", nil)
		if len(pods) == 1 {
			pod = *pods[0]
		}

		return len(pods) == 1 && pods[0].Status.Ready, err
	})

	counter := func(n int) *api.Namespace {
		return &api.Namespace{Meta: api.Meta{Name: "counter"}, Spec: api.NamespaceSpec{Description: strconv.Itoa(n)}}
	}
	read := func(ctx context.Context, cl *client.Client) (n int, generation int64, err error) {
		o, err := client.Of(cl, api.Namespaces).Get(ctx, "", "counter")
		if err != nil {
			return 0, 0, err
		}

		n, err = strconv.Atoi(o.Spec.Description)

		return n, o.Meta.Generation, err
	}
	if _, err := client.Of(c.Client(), api.Namespaces).Create(t.Context(), counter(0)); err != nil {
		t.Fatal(err)
	}

	var acked, unknown atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	for range 3 {
		cl := c.Client()
		all.Go(func() {
			for ctx.Err() == nil {
				n, generation, err := read(ctx, cl)
				if err != nil {
					continue
				}

				_, err = client.Of(cl, api.Namespaces).Replace(ctx, counter(n+1), generation)
				switch code := api.CodeOf(err); {
				case err == nil:
					acked.Add(1)
				case code == api.Precondition || code == api.Conflict: // another client was faster
				default:
					unknown.Add(1)
				}
			}
		})
	}

	// One client reads from the servers in turn. Each must return at least the previous
	// value.
	cl := c.Client()
	all.Go(func() {
		urls := c.URLs()
		for last, i := 0, 0; ctx.Err() == nil; i++ {
			if err := cl.SetAddresses(append(urls[i%3:], urls[:i%3]...)); err != nil {
				t.Error(err)
				return
			}

			n, _, err := read(ctx, cl)
			if err != nil {
				continue
			}

			if n < last {
				t.Errorf("read %d after %d", n, last)
				return
			}

			last = n
		}
	})

	for round := range 3 {
		seen := acked.Load()
		c.Await("clients continue to increment", func(context.Context) (bool, error) {
			return acked.Load() > seen+30, nil
		})
		leader := c.Leader()
		leader.Kill()
		seen = acked.Load()
		c.Await(fmt.Sprintf("round %d: clients continue to increment without %s", round, leader.name),
			func(context.Context) (bool, error) { return acked.Load() > seen+30, nil })
		leader.Start()
	}

	stop()
	all.Wait()

	n, _, err := read(t.Context(), c.Client())
	if err != nil {
		t.Fatal(err)
	}

	if low, high := acked.Load(), acked.Load()+unknown.Load(); int64(n) < low || int64(n) > high {
		t.Errorf("the counter is %d after %d acknowledged increments and %d with unknown result",
			n, low, unknown.Load())
	}

	now, err := client.Of(c.Client(), api.Pods).Get(t.Context(), "default", pod.Meta.Name)
	if err != nil || now.Meta.UID != pod.Meta.UID || now.Status.Restarts() != 0 || !now.Status.Ready {
		t.Errorf("the pod was affected: %+v %v", now, err)
	}

	t.Logf("%d acknowledged increments, %d with unknown result, counter is %d", acked.Load(), unknown.Load(), n)
}

// TestServersJoinAndLeave checks that a new server can replace a failed one without loss of
// data, that deleting a server removes its vote, and that servers cannot be deleted if the
// rest would lose its majority.
func TestServersJoinAndLeave(t *testing.T) {
	t.Parallel()
	c := Start(t, Config{Servers: 3})
	servers := client.Of(c.Client(), api.Servers)

	_, err := client.Of(c.Client(), api.Namespaces).Create(t.Context(), &api.Namespace{Meta: api.Meta{Name: "kept"}})
	if err != nil {
		t.Fatal(err)
	}

	c.Servers[2].Kill()
	c.Await("s3 is missed", func(ctx context.Context) (bool, error) {
		return serverRole(ctx, c.Client(), "s3") == api.ServerDead, nil
	})

	if err := servers.Delete(t.Context(), "", "s2", ""); !api.Is(err, api.Conflict) {
		t.Errorf("delete of a server that is needed for the majority: %v", err)
	}

	c.AddServer()
	c.Await("s4 can vote, and s3 is removed", func(ctx context.Context) (bool, error) {
		return serverRole(ctx, c.Client(), "s4") == api.ServerVoter && serverRole(ctx, c.Client(), "s3") == "", nil
	})
	// The first server can be deleted like any other.
	c.Await("there are three servers", func(ctx context.Context) (bool, error) {
		all, _, err := servers.List(ctx, "", nil)
		return len(all) == 3, err
	})

	if err := servers.Delete(t.Context(), "", "s1", ""); err != nil {
		t.Fatal(err)
	}

	c.Await("s1 has exited", func(context.Context) (bool, error) { return c.Servers[0].HasExited(), nil })
	c.Servers[0].Kill() // the error of its exit is expected

	rest := c.Client()
	if err := rest.SetAddresses([]string{c.URLs()[3], c.URLs()[1]}); err != nil {
		t.Fatal(err)
	}

	c.Await("the other servers continue", func(ctx context.Context) (bool, error) {
		_, err := client.Of(rest, api.Namespaces).Create(ctx, &api.Namespace{Meta: api.Meta{Name: "after"}})
		return err == nil || api.Is(err, api.Conflict), err
	})

	if _, err := client.Of(rest, api.Namespaces).Get(t.Context(), "", "kept"); err != nil {
		t.Error(err)
	}
}

// TestSnapshotAndRecovery restores a snapshot with all objects and secrets, and checks that
// running pods continue. It also checks that after two of three servers are lost, the third
// one continues after `recover`, and others can join it again.
func TestSnapshotAndRecovery(t *testing.T) {
	t.Parallel()
	c := Start(t, Config{Servers: 3, Nodes: 1})
	one := 1
	app := &api.App{
		Meta: api.Meta{Name: "web", Namespace: "default"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "fake/run"}},
			Replicas:    &one,
		},
	}
	secrets := client.Of(c.Client(), api.Secrets)

	_, err := secrets.Create(t.Context(), &api.Secret{
		Meta: api.Meta{Name: "db", Namespace: "default"},
		Spec: api.SecretSpec{Data: map[string]string{"key": "s3cr3t"}},
	})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	pods := func(ctx context.Context, cl *client.Client) ([]*api.Pod, error) {
		all, _, err := client.Of(cl, api.Pods).List(ctx, "default", nil)
		return all, err
	}
	var before api.Pod
	c.Await("the pod runs", func(ctx context.Context) (bool, error) {
		all, err := pods(ctx, c.Client())
		if len(all) == 1 {
			before = *all[0]
		}

		return len(all) == 1 && all[0].Status.Ready, err
	})
	unharmed := func(when string) {
		t.Helper()
		c.Await(when+": the pod is the same and ready", func(ctx context.Context) (bool, error) {
			all, err := pods(ctx, c.Client())

			return len(all) == 1 && all[0].Meta.UID == before.Meta.UID && all[0].Status.Ready &&
				all[0].Status.Restarts() == 0, err
		})
		// The hash matches only if the server has the keys.
		s, err := client.Of(c.Client(), api.Secrets).Put(t.Context(), &api.Secret{
			Meta: api.Meta{Name: "db", Namespace: "default"},
			Spec: api.SecretSpec{Data: map[string]string{"key": "s3cr3t"}},
		})
		if err != nil || s.Meta.Generation != 1 {
			t.Errorf("%s: the secret has changed: %+v %v", when, s, err)
		}
	}
	oneAdmin := func(when string) {
		t.Helper()

		tokens, _, err := client.Of(c.Client(), api.Tokens).List(t.Context(), "", nil)
		admins := 0
		for _, tok := range tokens {
			if tok.Spec.Role == api.RoleAdmin {
				admins++
			}
		}

		if err != nil || admins != 1 {
			t.Errorf("%s: got %d admin tokens: %v", when, admins, err)
		}
	}
	oneAdmin("with three servers")
	file := filepath.Join(t.TempDir(), "all.snap")
	saveSnapshot(t, c.Client(), file)

	_, err = client.Of(c.Client(), api.Namespaces).Create(t.Context(), &api.Namespace{Meta: api.Meta{Name: "after"}})
	if err != nil {
		t.Fatal(err)
	}

	for _, s := range c.Servers[1:] {
		s.Kill()
	}

	c.Servers[0].Kill()

	cfg := server.Config{
		Name:    "s1",
		DataDir: c.dir,
		Listen:  c.at[0].api,
		Peer:    c.at[0].peer,
		Gossip:  c.at[0].gossip,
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

	if _, err := client.Of(c.Client(), api.Namespaces).Get(t.Context(), "", "after"); err != nil {
		t.Errorf("after the recovery: %v", err)
	}

	unharmed("after the recovery")
	c.AddServer()
	c.Await("s4 has a vote", func(ctx context.Context) (bool, error) {
		return serverRole(ctx, c.Client(), "s4") == api.ServerVoter, nil
	})

	c.Servers[3].Kill()
	c.Servers[0].Kill()

	for _, gone := range []string{"store", "keys.json", "identity", server.AdminTokenFile} {
		if err := os.RemoveAll(filepath.Join(c.dir, gone)); err != nil {
			t.Fatal(err)
		}
	}

	_, err = server.Restore(server.RestoreConfig{Config: cfg, Snapshot: file, Passphrase: "wrong"})
	if err == nil || !strings.Contains(err.Error(), "passphrase") {
		t.Errorf("restore with a wrong passphrase: %v", err)
	}

	_, err = server.Restore(server.RestoreConfig{Config: cfg, Snapshot: file, Passphrase: "a passphrase"})
	if err != nil {
		t.Fatal(err)
	}

	c.Servers[0].Start()
	unharmed("after the restore")
	oneAdmin("after the restore")

	if _, err := client.Of(c.Client(), api.Namespaces).Get(t.Context(), "", "after"); !api.Is(err, api.NotFound) {
		t.Errorf("an object that was created after the snapshot exists: %v", err)
	}
}

func saveSnapshot(t *testing.T, c *client.Client, file string) {
	t.Helper()

	resp, err := c.Do(t.Context(), client.Request{
		Method: http.MethodPost,
		Path:   "/v1/snapshot",
		Body:   []byte(`{"passphrase":"a passphrase"}`),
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
		t.Errorf("open of a damaged snapshot: %v", err)
	}
}
