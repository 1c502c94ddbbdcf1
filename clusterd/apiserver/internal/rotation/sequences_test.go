package rotation

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// world is a cluster of two servers and a user, each with the keys that it has fetched last.
type world struct {
	keys    *keys.Set
	servers [2]modelServer
	user    *keys.Set // the source of ca.crt
	steps   string    // that have led here
}

type modelServer struct {
	keys, keysAtStart *keys.Set
	isDown            bool
}

func (w world) listMembers(t *testing.T) (members []member) {
	for _, s := range w.servers {
		server := &api.Server{}
		server.Status.Keys = idsOf(t, s.keys)
		server.Status.StoreAuthorities = idsOf(t, s.keysAtStart).Authorities

		if s.isDown {
			server.Status.Role = api.ServerDead
		}

		members = append(members, newServerMember(server, true))
	}

	return members
}

// walk visits all worlds that steps, restarts and updates of the servers lead to. A step returns the next keys, or nil if it is
// refused. Worlds are the same if describe returns the same for their keys, and end where it returns "".
func walk(
	t *testing.T,
	steps map[string]func(*world) *keys.Set,
	describe func(*keys.Set) string,
	check func(world) error,
) {
	first, err := keys.New("test")
	if err != nil {
		t.Fatal(err)
	}

	for i := range 2 {
		change := func(apply func(*modelServer, *keys.Set)) func(*world) *keys.Set {
			return func(w *world) *keys.Set {
				apply(&w.servers[i], w.keys)
				return w.keys
			}
		}

		steps[fmt.Sprint("restart s", i)] = change(func(s *modelServer, _ *keys.Set) {
			*s = modelServer{keys: s.keys, keysAtStart: s.keys}
		})
		steps[fmt.Sprint("update s", i)] = change(func(s *modelServer, current *keys.Set) {
			if !s.isDown {
				s.keys = current
			}
		})
	}

	server := modelServer{keys: first, keysAtStart: first}
	isSeen := map[string]bool{}

	for queue := []world{{keys: first, servers: [2]modelServer{server, server}, user: first}}; len(queue) > 0; {
		for _, name := range slices.Sorted(maps.Keys(steps)) {
			w := queue[0]
			w.steps += ", " + name

			if w.keys = steps[name](&w); w.keys == nil || describe(w.keys) == "" {
				continue
			}

			state := describe(w.keys) + describe(w.user)
			for _, s := range w.servers {
				state += fmt.Sprint(describe(s.keys), describe(s.keysAtStart), s.isDown)
			}

			if isSeen[state] {
				continue
			}

			if err := check(w); err != nil {
				t.Fatalf("after%s: %v", w.steps[1:], err)
			}

			isSeen[state] = true
			queue = append(queue, w)
		}

		queue = queue[1:]
	}

	t.Logf("%d states", len(isSeen))
}

func takeUnlessBlocked(next step) *keys.Set {
	if len(next.blockers) > 0 {
		return nil
	}

	return next.keys
}

// memoize returns the first result of a step for the same keys, so that equal descriptions mean equal keys.
func memoize(describe func(*keys.Set) string, step func(*keys.Set) (*keys.Set, error)) func(*world) *keys.Set {
	results := map[string]*keys.Set{}

	return func(w *world) *keys.Set {
		if results[describe(w.keys)] == nil {
			results[describe(w.keys)], _ = step(w.keys) // nil if it is refused
		}

		return results[describe(w.keys)]
	}
}

func TestNoSequenceOfRotationsOfAuthoritiesLocksAnybodyOut(t *testing.T) {
	hasEnded := false
	describe := func(set *keys.Set) string {
		if rotations := strings.Count(set.CA[len(set.CA)-1].Lineage, "BEGIN"); rotations <= 3 {
			hasEnded = hasEnded || (rotations == 3 && len(set.CA) == 1)
			return fmt.Sprint(rotations, len(set.CA), " ")
		}

		return ""
	}

	results := map[string]error{}
	connect := func(client, server *keys.Set) error {
		pair := describe(client) + describe(server)
		if _, isKnown := results[pair]; !isKnown {
			results[pair] = shakeHands(t, client, server)
		}

		return results[pair]
	}

	stop := func(server int) func(*world) *keys.Set {
		return func(w *world) *keys.Set {
			w.servers[server].isDown = true
			return w.keys
		}
	}

	walk(t, map[string]func(*world) *keys.Set{
		"stop s0": stop(0),
		"stop s1": stop(1),
		"rotate":  memoize(describe, func(set *keys.Set) (*keys.Set, error) { return set.AddAuthority("test") }),
		"forget": func(w *world) *keys.Set {
			next := takeUnlessBlocked(planAuthorities(w.keys, w.listMembers(t)))
			if next != nil {
				w.user = w.keys // the CLI refuses the command before that
			}

			return next
		},
	}, describe, func(w world) error {
		// A server that is down must be able to return.
		for i, s := range w.servers {
			if err := connect(w.servers[1-i].keysAtStart, s.keys); err != nil {
				return fmt.Errorf("the store of the other server refuses s%d: %w", i, err)
			}

			if err := connect(w.user, s.keys); err != nil {
				return fmt.Errorf("the user refuses s%d: %w", i, err)
			}
		}

		return nil
	})

	if !hasEnded {
		t.Error("no sequence ends three rotations")
	}
}

// shakeHands connects a client that trusts the authorities of one set to a server with a certificate from another.
func shakeHands(t *testing.T, client, server *keys.Set) error {
	roots := x509.NewCertPool()
	for _, authority := range client.CA {
		roots.AppendCertsFromPEM([]byte(authority.Certificate))
	}

	ca, err := pki.OpenCA(server.CA)
	if err != nil {
		t.Fatal(err)
	}

	identity, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s"})
	if err != nil {
		t.Fatal(err)
	}

	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()

	go func() { _ = tls.Server(far, identity.ServerTLS()).Handshake() }() // the client has the result

	return tls.Client(near, &tls.Config{RootCAs: roots, ServerName: pki.ServerName}).Handshake()
}

// No server stays down here: one that returns gets the keys through the store, which needs no gossip.
func TestNoSequenceOfRotationsOfGossipKeysSplitsTheMembers(t *testing.T) {
	numbers := map[string]int{} // of the keys, in the order of their creation
	describe := func(set *keys.Set) (text string) {
		for _, key := range set.GossipKeys() {
			if numbers[string(key)] == 0 {
				numbers[string(key)] = len(numbers) + 1
			}

			if text += fmt.Sprint(numbers[string(key)], ","); numbers[string(key)] > 3 {
				return ""
			}
		}

		return text + " "
	}

	walk(t, map[string]func(*world) *keys.Set{
		"rotate": memoize(describe, (*keys.Set).AddGossipKey),
		"step":   func(w *world) *keys.Set { return takeUnlessBlocked(planGossip(w.keys, w.listMembers(t))) },
	}, describe, func(w world) error {
		for i, s := range w.servers {
			own := s.keys.GossipKeys()
			isOwn := func(key []byte) bool { return slices.Equal(key, own[len(own)-1]) }

			if !slices.ContainsFunc(w.servers[1-i].keys.GossipKeys(), isOwn) {
				return fmt.Errorf("the other server cannot decrypt the gossip of s%d", i)
			}
		}

		return nil
	})
}
