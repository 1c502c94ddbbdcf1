package gossip

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

type member struct {
	*Gossip
	kill func() // stops the member without an announcement
}

func start(t *testing.T, name string, key []byte, seeds ...string) member {
	t.Helper()

	return run(t, Config{
		Name:  name,
		Bind:  testkit.FreeAddress(t),
		Keys:  [][]byte{key},
		Meta:  []byte("m-" + name),
		Seeds: func() []string { return seeds },
	})
}

func run(t *testing.T, c Config) member {
	t.Helper()

	g, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}

	return member{Gossip: g, kill: runInBackground(t, g)}
}

// runInBackground runs a member until kill is called or the test ends.
func runInBackground(t testing.TB, g *Gossip) (kill func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})

	go func() {
		defer close(done)

		if err := g.Run(ctx); err != nil {
			t.Errorf("Run: %v", err)
		}
	}()

	kill = func() {
		cancel()
		<-done
	}
	t.Cleanup(kill)

	return kill
}

// await waits until the members in g have the wanted states, such as "a=alive b=dead".
func await(t *testing.T, g Source, want string) {
	t.Helper()

	limit := time.After(testkit.Timeout)
	for {
		got := states(g)
		if got == want {
			return
		}

		select {
		case <-g.Changes():
		case <-limit:
			t.Fatalf("members are %s, want %s", got, want)
		}
	}
}

func states(g Source) string {
	var out []string
	for _, m := range g.Members() {
		out = append(out, fmt.Sprintf("%s=%s", m.Name, m.State))
	}

	return strings.Join(out, " ")
}

func TestMemberStates(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for probes to fail")
	t.Parallel()

	key := bytes.Repeat([]byte{7}, 32)
	a := start(t, "a", key)
	b := start(t, "b", key, a.Addr())
	c := start(t, "c", key, a.Addr())
	d := start(t, "d", key, a.Addr())
	await(t, a, "a=alive b=alive c=alive d=alive")
	await(t, b, "a=alive b=alive c=alive d=alive")

	if m := a.Members()[1]; string(m.Meta) != "m-b" || m.Addr != b.Addr() {
		t.Errorf("got member %+v, want metadata m-b and address %s", m, b.Addr())
	}

	c.kill()
	await(t, a, "a=alive b=alive c=dead d=alive")
	await(t, b, "a=alive b=alive c=dead d=alive")

	if err := d.Leave(testkit.Timeout); err != nil {
		t.Errorf("leave: %v", err)
	}

	d.kill()
	await(t, a, "a=alive b=alive c=dead d=left")
	await(t, b, "a=alive b=alive c=dead d=left")

	start(t, "d", key, a.Addr()) // returns with the same name and another port
	await(t, b, "a=alive b=alive c=dead d=alive")
}

// TestRestartedMemberJoinsAgain checks that a server that restarts, and has lost its list
// of members, is found by a node. The node got its seeds from that server.
func TestRestartedMemberJoinsAgain(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for probes to fail")
	t.Parallel()

	key := bytes.Repeat([]byte{7}, 32)
	a := start(t, "a", key)
	addr := a.Addr()

	var dead atomic.Bool
	b := run(t, Config{
		Name: "b",
		Bind: testkit.FreeAddress(t),
		Keys: [][]byte{key},
		Seeds: func() []string {
			if dead.Load() {
				return nil
			}

			return []string{addr}
		},
	})
	await(t, b, "a=alive b=alive")

	dead.Store(true)
	a.kill()
	await(t, b, "a=dead b=alive")

	again := run(t, Config{Name: "a", Bind: addr, Keys: [][]byte{key}})
	await(t, b, "a=alive b=alive")
	await(t, again, "a=alive b=alive")
}

func TestWrongKeyCannotJoin(t *testing.T) {
	a := start(t, "a", bytes.Repeat([]byte{7}, 32))

	b, err := Open(Config{Name: "b", Bind: "127.0.0.1:0", Keys: [][]byte{bytes.Repeat([]byte{8}, 32)}})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()

	if n, err := b.list.Join([]string{a.Addr()}); err == nil || n != 0 {
		t.Errorf("joined %d members with error %v, want none and an error", n, err)
	}

	if got := states(a); got != "a=alive" {
		t.Errorf("members of a are %s, want a=alive", got)
	}
}

func TestOpenRejects(t *testing.T) {
	key := bytes.Repeat([]byte{7}, 32)
	for want, c := range map[string]Config{
		"must have 32 bytes": {Name: "a", Bind: "127.0.0.1:0", Keys: [][]byte{key[:5]}},
		"at most 64":         {Name: "a", Bind: "127.0.0.1:0", Keys: [][]byte{key}, Meta: make([]byte, 65)},
		"bind address":       {Name: "a", Bind: "nonsense", Keys: [][]byte{key}},
		"must be a number ":  {Name: "a", Bind: "127.0.0.1:http", Keys: [][]byte{key}},
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := Open(c); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// memberlist would buffer the stream, and then send an error.
func TestStreamWithoutTheKeyEndsAfterTheChallenge(t *testing.T) {
	t.Parallel()

	key := bytes.Repeat([]byte{7}, 32)
	a := start(t, "a", key)

	for name, answer := range map[string]func(challenge []byte) []byte{
		"another key": func(challenge []byte) []byte { return signChallenge(make([]byte, 32), challenge) },
		"replay":      func([]byte) []byte { return signChallenge(key, make([]byte, challengeBytes)) },
	} {
		conn, err := net.Dial("tcp", a.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		challenge := make([]byte, challengeBytes)
		if _, err := io.ReadFull(conn, challenge); err != nil {
			t.Fatal(err)
		}

		_, _ = conn.Write(append(answer(challenge), "garbage"...))

		if got, _ := io.ReadAll(conn); len(got) > 0 {
			t.Errorf("%s: got %d bytes, want none", name, len(got))
		}
	}
}

func TestSetKeysRemovesAllOtherKeys(t *testing.T) {
	var keys [][]byte
	for i := range byte(4) {
		keys = append(keys, bytes.Repeat([]byte{i}, 32))
	}

	g := start(t, "a", keys[0])

	for _, want := range [][][]byte{keys, keys[3:]} {
		if err := g.SetKeys(want); err != nil || len(g.ring.GetKeys()) != len(want) {
			t.Errorf("got %d keys (%v), want %d", len(g.ring.GetKeys()), err, len(want))
		}
	}
}

func TestViewForgetsMembersThatAreLongGone(t *testing.T) {
	long := time.Now().Add(-2 * goneRetention)
	v := &view{changed: wait.NewSignal(), log: hclog.NewNullLogger(), members: map[string]Member{
		"alive":  {State: Alive, Since: long},
		"gone":   {State: Dead, Since: long},
		"recent": {State: Dead, Since: time.Now()},
	}}
	v.set(Member{Name: "new", State: Alive})

	if _, isKept := v.members["gone"]; isKept || len(v.members) != 3 {
		t.Errorf("got %v, want alive, recent and new", v.members)
	}
}
