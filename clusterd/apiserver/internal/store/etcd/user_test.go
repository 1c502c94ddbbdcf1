package etcd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store/storetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/etcdtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

var clusterd = etcdtest.User{Name: "clusterd", Password: "only ours"}

// newUserConfig returns a configuration with the credentials of u.
func newUserConfig(u etcdtest.User, endpoints ...string) ExternalConfig {
	return ExternalConfig{
		Endpoints: endpoints,
		Prefix:    "/clusterd",
		Name:      "s1",
		Username:  u.Name,
		Password:  func() (string, error) { return u.Password, nil },
	}
}

// TestExternalThreeMembers runs the conformance suite on an etcd with several members. The
// user may only access keys below the prefix.
func TestExternalThreeMembers(t *testing.T) {
	markSlow(t)

	members := etcdtest.StartStableMembers(t, 3)
	root := etcdtest.EnableAuth(t, members.Endpoints...)
	etcdtest.AddUser(t, root, clusterd, etcdtest.PermitPrefix("/clusterd"))

	var roots []*clientv3.Client
	for _, endpoint := range members.Endpoints {
		roots = append(roots, etcdtest.NewClient(t, clientv3.Config{
			Endpoints: []string{endpoint},
			Username:  etcdtest.Root.Name,
			Password:  etcdtest.Root.Password,
		}))
	}

	n := 0
	storetest.RunSerially(t, func(t *testing.T) store.Store {
		c := newUserConfig(clusterd, members.Endpoints...)
		n++
		c.Prefix += "/" + strconv.Itoa(n)

		return compactedByRoot{External: openExternal(t, c), roots: roots}
	})
}

// compactedByRoot is a store that root compacts. Servers do not compact an external etcd, and are
// not allowed to.
type compactedByRoot struct {
	*External
	roots []*clientv3.Client // one for each member
}

// Compact returns when all members have compacted. A watch may use any of them, and unlike a read it
// does not wait for its member to catch up.
func (c compactedByRoot) Compact(ctx context.Context, revision int64) error {
	if _, err := c.roots[0].Compact(ctx, revision); err != nil {
		return err
	}

	for _, root := range c.roots {
		if _, err := root.Get(ctx, "/"); err != nil {
			return err
		}
	}

	return nil
}

// TestExternalLosesMembers kills and restarts each member of etcd in turn while clients
// count. No acknowledged write may be lost, no write may be applied twice, and each watch
// must receive every change once and in order.
func TestExternalLosesMembers(t *testing.T) {
	markSlow(t)

	const writers = 3

	ctx, cancel := context.WithCancel(t.Context()) // each step has its own timeout
	defer cancel()

	members := etcdtest.StartMembers(t, 3)
	root := etcdtest.EnableAuth(t, members.Endpoints...)
	etcdtest.AddUser(t, root, clusterd, etcdtest.PermitPrefix("/clusterd"))
	s := openExternal(t, newUserConfig(clusterd, members.Endpoints...))

	running, stop := context.WithCancel(ctx)
	var counting, watching sync.WaitGroup
	defer watching.Wait()
	defer counting.Wait()
	defer cancel()
	defer stop()

	counted := make(chan struct{})
	acked := make([]int, writers) // last acknowledged number
	for w := range writers {
		counting.Go(func() { acked[w] = count(ctx, running, t, s, fmt.Sprint("/", w), math.MaxInt, counted) })
	}

	seen := make([]map[string]int, 3)
	for i := range seen {
		seen[i] = map[string]int{}
		watching.Go(func() { follow(ctx, t, s, seen[i]) })
	}

	awaitWrites := func(when string) {
		t.Helper()
		began := time.Now()

		for range 50 {
			testkit.Receive(t, "a write succeeds "+when, counted)
		}

		t.Logf("%s: 50 writes after %v", when, time.Since(began).Round(time.Millisecond))
	}
	awaitWrites("at the start")

	for i := range members.Endpoints {
		members.Kill(i)
		awaitWrites(fmt.Sprintf("while member %d is down", i))
		members.Start(i)
		awaitWrites(fmt.Sprintf("once member %d is back", i))
	}

	timeout := time.AfterFunc(testkit.Timeout, cancel)
	defer timeout.Stop()

	stop()
	counting.Wait()

	if count(ctx, ctx, t, s, lastKey, 1, nil) != 1 {
		t.Fatal("the last write failed")
	}

	var page store.Page

	retry(t, "list the keys", func() (err error) {
		page, err = s.List(ctx, store.Range{})
		return err
	})

	kept := map[string]int{}
	for _, e := range page.Entries {
		kept[e.Key], _ = strconv.Atoi(string(e.Value))
	}

	for w, n := range acked {
		if key := fmt.Sprint("/", w); kept[key] != n {
			t.Errorf("%s is %d, but %d was acknowledged", key, kept[key], n)
		}
	}

	watching.Wait()

	for i := range seen {
		if !maps.Equal(seen[i], kept) {
			t.Errorf("watch %d ended with %v, the store with %v", i, seen[i], kept)
		}
	}

	t.Logf("acknowledged writes by writer: %v", acked)
}

// lastKey is the key that is written last.
const lastKey = "/end"

// TestExternalWaitsForLeader checks that a server starts even if etcd has no leader at
// first, and therefore cannot authenticate it.
func TestExternalWaitsForLeader(t *testing.T) {
	markSlow(t)

	members := etcdtest.StartMembers(t, 3)
	root := etcdtest.EnableAuth(t, members.Endpoints...)
	etcdtest.AddUser(t, root, clusterd, etcdtest.PermitPrefix("/clusterd"))
	members.Kill(0)
	members.Kill(1)

	var logins atomic.Int32 // of the current call of OpenExternal

	retried := make(chan struct{})
	reportRetry := sync.OnceFunc(func() { close(retried) })

	conf := newUserConfig(clusterd, members.Endpoints...)
	conf.Password = func() (string, error) {
		if logins.Add(1) == 2 {
			reportRetry()
		}

		return clusterd.Password, nil
	}

	open := func() error {
		s, err := OpenExternal(t.Context(), conf)
		if err != nil {
			return err
		}

		return s.Close()
	}

	opened := make(chan error, 1)
	go func() { opened <- open() }()

	select {
	case <-retried:
		members.Start(0)
	case err := <-opened:
		t.Fatalf("OpenExternal without a leader returned %v, want it to log in again", err)
	}

	if err := <-opened; err != nil {
		t.Errorf("OpenExternal after the election: %v", err)
	}
}

// count writes 1, 2, 3, … to key until last, or until running ends. It writes a number only
// after the previous write is confirmed, and returns the last confirmed number. If the
// result of a write is unknown, it finds out before it returns.
func count(
	ctx, running context.Context,
	t *testing.T,
	s store.Store,
	key string,
	last int,
	counted chan<- struct{},
) (n int) {
	var rev int64
	isUnknown := false // result of the last write
	shouldContinue := func() bool { return isUnknown || running.Err() == nil }

	for n < last && ctx.Err() == nil && shouldContinue() {
		now, err := s.Commit(ctx, store.Txn{
			If:   []store.Compare{{Key: key, Revision: rev}},
			Then: []store.Op{store.Put(key, []byte(strconv.Itoa(n+1)))},
		})
		if c, ok := errors.AsType[*store.ConflictError](err); ok {
			// There is no other writer, so an earlier attempt succeeded and its response
			// was lost.
			e, err := s.Get(ctx, key)
			if err != nil {
				isUnknown = true
				continue
			}

			if got, _ := strconv.Atoi(string(e.Value)); got != n+1 {
				t.Errorf("%s is %d, want %d, after %v", key, got, n+1, c)
				return n
			}

			now = e.Revision
		} else if err != nil {
			if !errors.Is(err, store.ErrNoLeader) && ctx.Err() == nil {
				t.Errorf("write to %s: %v", key, err)
				return n
			}

			isUnknown = true
			continue
		}

		rev = now
		n++
		isUnknown = false

		select {
		case counted <- struct{}{}:
		default:
		}
	}

	return n
}

// follow watches until lastKey is written, and continues after errors. Each key must count
// without gaps.
func follow(ctx context.Context, t *testing.T, s store.Store, seen map[string]int) {
	var from int64
	for seen[lastKey] == 0 && ctx.Err() == nil {
		for b, err := range s.Watch(ctx, "/", from) {
			if err != nil {
				if !errors.Is(err, store.ErrNoLeader) && ctx.Err() == nil {
					t.Errorf("watch: %v", err)
					return
				}

				break
			}

			for _, ev := range b.Events {
				n, _ := strconv.Atoi(string(ev.Value))
				if n != seen[ev.Key]+1 || ev.Revision <= from {
					t.Errorf("%s is %d after %d, at revision %d after %d", ev.Key, n, seen[ev.Key], ev.Revision, from)
				}

				seen[ev.Key] = n
			}

			from = b.Revision

			if seen[lastKey] != 0 {
				break
			}
		}
	}
}

// TestExternalTokenExpires checks that writes, old and new watches, and the leadership
// continue when etcd deletes the tokens of its clients, as it does after five minutes. The
// same must hold for a changed password, as soon as the store gets the new one.
func TestExternalTokenExpires(t *testing.T) {
	markSlow(t)

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	etcd := etcdtest.Start(t, nil)
	root := etcdtest.EnableAuth(t, etcd)
	etcdtest.AddUser(t, root, clusterd, etcdtest.PermitPrefix("/clusterd"))
	var password atomic.Value
	password.Store(clusterd.Password)
	conf := newUserConfig(clusterd, etcd)
	conf.Password = func() (string, error) { return password.Load().(string), nil }
	s := openExternal(t, conf)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()

	awaitLeadership(t, s, true)

	put := func(key string) (int64, error) {
		return s.Commit(ctx, store.Txn{Then: []store.Op{store.Put(key, nil)}})
	}

	from, err := put("/before")
	if err != nil {
		t.Fatal(err)
	}

	watch := func() <-chan string {
		seen := make(chan string)
		all.Go(func() {
			for b, err := range s.Watch(ctx, "/", from) {
				if err != nil && ctx.Err() == nil {
					t.Errorf("a watch ended: %v", err)
					cancel()

					return
				}

				for _, ev := range b.Events {
					select {
					case seen <- ev.Key:
					case <-ctx.Done():
						return
					}
				}
			}
		})

		return seen
	}
	see := func(seen <-chan string, want string) {
		t.Helper()

		select {
		case key := <-seen:
			if key != want {
				t.Fatalf("the watch returned %s, want %s", key, want)
			}
		case <-ctx.Done():
			t.Fatalf("the watch did not return %s", want)
		}
	}
	write := func(key string) {
		t.Helper()

		if _, err := put(key); err != nil {
			t.Fatal(err)
		}
	}
	change := func(to string) { // invalidates all tokens of the user
		t.Helper()

		if _, err := root.UserChangePassword(ctx, clusterd.Name, to); err != nil {
			t.Fatal(err)
		}
	}
	old := watch()
	write("/a")
	see(old, "/a")

	change(clusterd.Password)
	more := watch()
	see(more, "/a")
	write("/b")
	see(old, "/b")
	see(more, "/b")

	change("another")

	_, err = put("/refused")
	if err == nil || !strings.Contains(err.Error(), "unknown user or wrong password") ||
		strings.Contains(err.Error(), clusterd.Password) {
		t.Errorf("write with the previous password: %v", err)
	}

	password.Store("another")
	write("/c")
	see(old, "/c")
	see(more, "/c")

	third := watch()
	for _, key := range []string{"/a", "/b", "/c"} {
		see(third, key)
	}

	// The lease may have expired without the new password.
	var changed <-chan struct{}

	testkit.Eventually(t, "the server is the leader", func() (isLeader bool) {
		isLeader, changed = s.leadership.Get()
		return isLeader
	})

	if err := s.TransferLeadership(ctx, ""); err != nil {
		t.Error(err)
	}

	testkit.Receive(t, "the server resigns", changed)
	awaitLeadership(t, s, true)
}

// TestExternalCertificateUser checks an etcd that uses the common name of client
// certificates as user name. No password is necessary then. A user name with a password has
// priority.
func TestExternalCertificateUser(t *testing.T) {
	markSlow(t)

	cert, key := selfSigned(t)
	etcd := etcdtest.Start(t, withTLS(cert, key))
	with := func(c ExternalConfig) ExternalConfig {
		c.CAFile = cert
		c.CertFile = cert
		c.KeyFile = key

		return c
	}
	ours := with(newExternalConfig(etcd, "s1"))

	conf, err := transport.TLSInfo{CertFile: cert, KeyFile: key, TrustedCAFile: cert}.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}

	root := etcdtest.EnableAuthWith(t, clientv3.Config{Endpoints: []string{etcd}, TLS: conf})
	if s, err := OpenExternal(t.Context(), ours); !errors.Is(err, store.ErrAuth) {
		t.Errorf("without a user: got %v, %v; want ErrAuth", s, err)
	}

	etcdtest.AddUser(t, root, clusterd, etcdtest.PermitPrefix("/clusterd"))
	openExternal(t, with(newUserConfig(clusterd, etcd)))
	etcdtest.AddUser(t, root, etcdtest.User{Name: "server:s1", Password: "unused"}, etcdtest.PermitPrefix("/clusterd"))
	openExternal(t, ours)
}

// TestExternalAuthIsEnabled checks that servers with credentials continue when
// authentication is enabled in a running etcd.
func TestExternalAuthIsEnabled(t *testing.T) {
	markSlow(t)

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	etcd := etcdtest.Start(t, nil)
	etcdtest.AddUser(
		t,
		etcdtest.NewClient(t, clientv3.Config{Endpoints: []string{etcd}}),
		clusterd,
		etcdtest.PermitPrefix("/clusterd"),
	)
	ready := openExternal(t, newUserConfig(clusterd, etcd))
	nobody := openExternal(t, newExternalConfig(etcd, "s2"))
	etcdtest.EnableAuth(t, etcd)

	rev, err := ready.Commit(ctx, store.Txn{Then: []store.Op{store.Put("/a", nil)}})
	if err != nil {
		t.Fatal(err)
	}

	for b, err := range ready.Watch(ctx, "/", rev-1) {
		if err != nil || len(b.Events) != 1 {
			t.Errorf("the watch returned %+v: %v", b, err)
		}

		break
	}

	_, err = nobody.Get(ctx, "/a")
	if err == nil || !strings.Contains(err.Error(), "set --etcd-username and --etcd-password-file") {
		t.Errorf("read without a user: got %v, want advice to set a user", err)
	}
}

// TestExternalUsers checks that wrong credentials and missing permissions are reported
// immediately, and that nothing is written in these cases.
func TestExternalUsers(t *testing.T) {
	markSlow(t)

	etcd := etcdtest.Start(t, nil)
	root := etcdtest.EnableAuth(t, etcd)
	whole := etcdtest.PermitPrefix("/clusterd")
	user := func(name string, rights ...etcdtest.Permission) ExternalConfig {
		u := etcdtest.User{Name: name, Password: "of " + name}
		etcdtest.AddUser(t, root, u, rights...)

		return newUserConfig(u, etcd)
	}
	with := func(c ExternalConfig, password string, err error) ExternalConfig {
		c.Password = func() (string, error) { return password, err }
		return c
	}
	good := user("good", whole)

	read := etcdtest.Permission{Prefix: whole.Prefix, Type: clientv3.PermissionType(clientv3.PermRead)}
	of := func(part string) etcdtest.Permission {
		return etcdtest.Permission{Prefix: whole.Prefix + part, Type: whole.Type}
	}
	const rights = "as %s: read and write: etcd rejected this server: " +
		"the user must be allowed to read and write all keys below --etcd-prefix"
	for name, c := range map[string]struct {
		conf ExternalConfig
		want string
	}{
		"no user": {
			newExternalConfig(etcd, "s1"),
			"etcd requires a user: set --etcd-username and --etcd-password-file",
		},
		"unknown user": {
			newUserConfig(etcdtest.User{Name: "who", Password: "x"}, etcd),
			"as who: authenticate: etcd rejected this server: unknown user or wrong password",
		},
		"wrong password": {
			with(good, "hunter2", nil),
			"as good: authenticate: etcd rejected this server: unknown user or wrong password",
		},
		"unreadable":     {with(good, "", errors.New("--etcd-password-file: gone")), "--etcd-password-file: gone"},
		"no permissions": {user("none"), "--etcd-prefix: etcdctl role grant-permission"},
		"elsewhere":      {user("elsewhere", etcdtest.PermitPrefix("/clusterd2")), "--etcd-prefix"},
		"reads":          {user("reads", read), fmt.Sprintf(rights, "reads")},
		"writes": {
			user("writes", etcdtest.Permission{
				Prefix: whole.Prefix,
				Type:   clientv3.PermissionType(clientv3.PermWrite),
			}),
			"--etcd-prefix",
		},
		"objects alone":    {user("objects", of("objects")), "--etcd-prefix"},
		"all but objects":  {user("leader", read, of("revision"), of("leader")), fmt.Sprintf(rights, "leader")},
		"all but election": {user("follower", read, of("revision"), of("objects")), fmt.Sprintf(rights, "follower")},
		"all but revision": {user("unmarked", read, of("objects"), of("leader")), fmt.Sprintf(rights, "unmarked")},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := OpenExternal(t.Context(), c.conf)
			if err == nil {
				_ = s.Close()
			}

			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}

			if err != nil && strings.Contains(err.Error(), "hunter2") {
				t.Errorf("the error contains the password: %v", err)
			}
		})
	}

	if r, err := root.Get(t.Context(), "", clientv3.WithPrefix()); err != nil || r.Count != 0 {
		t.Errorf("read of all keys: got %v, %v; want no keys", r, err)
	}

	openExternal(t, good)
	openExternal(t, newUserConfig(etcdtest.Root, etcd))
}
