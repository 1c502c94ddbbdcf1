package apiserver

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// memberStore adds the members of an embedded etcd to a store. It accepts every change of them.
type memberStore struct {
	store.Store

	beforeList func() // may be nil

	mu      sync.Mutex
	members []store.Member // the first is this server
}

// newMemberStore returns a store with a voter for each name.
func newMemberStore(inner store.Store, names ...string) *memberStore {
	s := &memberStore{Store: inner}
	for i, name := range names {
		member := store.Member{ID: uint64(i + 1), Name: name, Address: name + ":2380", Self: i == 0}
		s.members = append(s.members, member)
	}

	return s
}

func (s *memberStore) list() []store.Member {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.Clone(s.members)
}

func (s *memberStore) Members(context.Context) ([]store.Member, error) {
	if s.beforeList != nil {
		s.beforeList()
	}

	return s.list(), nil
}

func (s *memberStore) AddLearner(_ context.Context, address string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !slices.ContainsFunc(s.members, func(m store.Member) bool { return m.Address == address }) {
		s.members = append(s.members, store.Member{ID: 100, Address: address, Learner: true})
	}

	return nil
}

func (s *memberStore) Remove(_ context.Context, id uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.members = slices.DeleteFunc(s.members, func(m store.Member) bool { return m.ID == id })

	return nil
}

func (s *memberStore) Self() store.Member                  { return s.list()[0] }
func (*memberStore) Promote(context.Context, uint64) error { return nil }

func makeServers(t *testing.T, s *Server, names ...string) {
	t.Helper()

	for _, name := range names {
		spec := api.ServerSpec{Address: name + ":7443", Gossip: name + ":7946", Peer: name + ":2380"}
		wantResponse(t, s, system, "PUT", "/v1/servers/"+name, string(state.Marshal(api.Server{Spec: spec})), 201, "")
	}
}

// Of four servers, one is dead. Either of two others may be deleted, but not both.
func TestDeletionsOfServersLeaveAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		paced := &pacedStore{Store: store.NewMemory()}

		s, stop := run(t, Config{
			Store:  newMemberStore(paced, "s1", "s2", "s3", "s4"),
			IsDead: func(name string, _ time.Time) bool { return name == "s4" },
		})
		defer s.Close()
		defer stop()

		makeServers(t, s, "s1", "s2", "s3", "s4")
		synctest.Wait()

		// Another server deletes s3, after this one has planned the deletion of s2.
		paced.refuse = func(ctx context.Context, _ store.Txn) error {
			_, err := paced.Store.Commit(ctx, store.Txn{Then: []store.Op{store.Delete(state.Servers.Key("", "s3"))}})
			return err
		}

		wantResponse(t, s, system, "DELETE", "/v1/servers/s2", "", 409, "needs a majority")
		wantResponse(t, s, system, "DELETE", "/v1/servers/s4", "", 200, "")
	})
}

// A server joins through another one, and the leader sees its member before its cache has the Server.
func TestLeaderKeepsAMemberThatItsCacheLacks(t *testing.T) {
	set := must(keys.New("test"))(t)

	synctest.Test(t, func(t *testing.T) {
		memory := store.NewMemory()
		defer memory.Close()

		other, stopOther := run(t, Config{Name: "s2", Keys: set, Store: memory})
		defer stopOther()

		makeServers(t, other, "s1", "s2")

		st := newMemberStore(laggingStore{memory}, "s1", "s2", "s3", "deleted")
		st.beforeList = sync.OnceFunc(func() { makeServers(t, other, "s3") })
		want := st.list()[:3]

		_, stop := run(t, Config{Name: "s1", Keys: set, Store: st})
		defer stop()

		time.Sleep(time.Second)

		if got := st.list(); !slices.Equal(got, want) {
			t.Errorf("got the members %+v, want %+v", got, want)
		}
	})
}

// The new server has none of the writes that the member with its name has acknowledged.
func TestReplacedServerJoinsWithoutAVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := must(pki.NewCA("test"))(t)
		st := newMemberStore(store.NewMemory(), "s1", "s2", "s3")
		want := append(st.list()[:2], store.Member{ID: 100, Address: "s3:2380", Learner: true})

		s, stop := run(t, Config{
			Store:  st,
			Issuer: testIssuer{ca},
			IsDead: func(name string, _ time.Time) bool { return name == "s3" },
		})
		defer s.Close()
		defer stop()

		makeServers(t, s, "s1", "s2", "s3")

		wantResponse(t, s, system, "POST", "/v1/join", newServerJoin(t, s, ca, "s3"), 200, "")

		if got := st.list(); !slices.Equal(got, want) {
			t.Errorf("got the members %+v, want %+v", got, want)
		}
	})
}

// TestIdleStoreProvesItsDisks exists because a member whose disk hangs answers reads until the next write.
func TestIdleStoreProvesItsDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counted := &commitCounter{Store: store.NewMemory()}

		s, stop := run(t, Config{Name: "s1", Store: newMemberStore(counted, "s1")})
		defer s.Close()
		defer stop()

		self := &api.Server{Meta: api.Meta{Name: "s1"}, Spec: api.ServerSpec{Address: "s1:7443", Peer: "s1:2380"}}
		must(client.Of(client.InProcess(s.InProcess(system)), api.Servers).Put(t.Context(), self))(t)
		time.Sleep(time.Minute)

		commits, revision := counted.commits.Load(), s.Revision()
		time.Sleep(35 * time.Second)

		if counted.commits.Load() == commits || s.Revision() != revision {
			t.Errorf("got %d commits and %d revisions, want a commit that changes nothing",
				counted.commits.Load()-commits, s.Revision()-revision)
		}
	})
}

type commitCounter struct {
	store.Store

	commits atomic.Int64
}

func (c *commitCounter) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	c.commits.Add(1)
	return c.Store.Commit(ctx, txn)
}

func TestCutOffServerCountsAsMissingForADeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stop := run(t, Config{Store: newMemberStore(store.NewMemory(), "s1", "s2", "s3")})
		defer s.Close()
		defer stop()

		makeServers(t, s, "s1", "s2", "s3")
		put(t, s, "/v1/servers/s3/status", `{"status":{"role":"dead"}}`, 200)
		wantResponse(t, s, system, "DELETE", "/v1/servers/s2", "", 409, "needs a majority")
	})
}

func TestServerJoinsNoStoreThatWouldRefuseIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := must(pki.NewCA("test"))(t)

		s, stop := run(t, Config{Store: newMemberStore(store.NewMemory(), "s1"), Issuer: testIssuer{ca}})
		defer s.Close()
		defer stop()

		makeServers(t, s, "s1")
		request := newServerJoin(t, s, ca, "s2")

		wantResponse(
			t,
			s,
			system,
			"PUT",
			"/v1/servers/s1/status",
			`{"status":{"store_authorities":"a","keys":{"authorities":"b"}}}`,
			200,
			"",
		)
		wantResponse(t, s, system, "POST", "/v1/join", request, 409, "restart that server")

		wantResponse(
			t,
			s,
			system,
			"PUT",
			"/v1/servers/s1/status",
			`{"status":{"store_authorities":"a","keys":{"authorities":"b,a"}}}`,
			200,
			"",
		)
		wantResponse(t, s, system, "POST", "/v1/join", request, 200, "")
	})
}

// newServerJoin creates a token, and returns the request with which a server joins.
func newServerJoin(t *testing.T, s *Server, ca *pki.CA, name string) string {
	token := pki.NewJoinToken(ca.Pin())
	must(client.Of(client.InProcess(s.InProcess(system)), api.Tokens).Create(t.Context(), &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{Role: api.RoleServer, Hash: token.Hash()},
	}))(t)

	return string(state.Marshal(pki.JoinRequest{
		ID:      token.ID,
		Secret:  token.Secret,
		Role:    pki.Server,
		Name:    name,
		Address: name + ":7443",
		Gossip:  name + ":7946",
		Peer:    name + ":2380",
		Level:   api.Level,
		CSR:     string(must(signingRequest())(t)),
	}))
}
