package server

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestAdminSocket checks that root can create a token at the socket after all tokens are lost,
// that the audit log has this request, and that the socket works after a restart.
func TestAdminSocket(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	dir := t.TempDir()

	s, stop := start(t, dir, etcd)
	all := client.Of(admin(t, s, dir), api.Tokens)
	tokens, _, err := all.List(t.Context(), "", nil)
	if err != nil || len(tokens) != 1 {
		t.Fatalf("got %d tokens, %v; want 1", len(tokens), err)
	}

	if err := all.Delete(t.Context(), "", tokens[0].Meta.Name, ""); err != nil {
		t.Fatal(err)
	}

	if _, _, err := all.List(t.Context(), "", nil); !api.Is(err, api.Unauthenticated) {
		t.Errorf("request with a deleted token: %v", err)
	}

	path := filepath.Join(dir, SocketFile)
	local := func() *client.Kind[*api.Token] {
		c, err := client.New(client.Config{Socket: path})
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(c.Close)

		return client.Of(c, api.Tokens)
	}

	// A server may be ready before it serves the socket.
	awaitSocket := func(what string) {
		t.Helper()

		tokens := local()
		testkit.EventuallyNoError(t, what, func() error {
			_, _, err := tokens.List(t.Context(), "", nil)
			return err
		})
	}
	awaitSocket("the socket works")

	fi, err := os.Lstat(path)
	if err != nil || fi.Mode().Perm() != 0o600 {
		t.Fatalf("got the socket %+v, %v; want mode 0600", fi, err)
	}

	tok := pki.NewUserToken()
	if _, err := local().Create(t.Context(), &api.Token{
		Meta: api.Meta{Name: tok.ID},
		Spec: api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: tok.Hash()},
	}); err != nil {
		t.Fatal(err)
	}

	roots, err := pki.LoadRoots(filepath.Join(dir, CACertFile))
	if err != nil {
		t.Fatal(err)
	}

	c, err := client.New(client.Config{Addresses: []string{"https://" + s.Addr()}, Token: tok.Reveal(), TLS: roots})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if _, _, err := client.Of(c, api.Tokens).List(t.Context(), "", nil); err != nil {
		t.Errorf("with the new token: %v", err)
	}

	testkit.EventuallyNoError(t, "the audit log has the request", func() error {
		log, err := os.ReadFile(filepath.Join(dir, auditFile))
		if err != nil {
			return err
		}

		if !strings.Contains(string(log), `"who":"user:root@s1"`) || !strings.Contains(string(log), tok.ID) {
			return fmt.Errorf("got %q, want an entry of user:root@s1 for %s", log, tok.ID)
		}

		return nil
	})

	stop()
	start(t, dir, etcd)

	awaitSocket("the socket works after a restart")
}

// TestAdminSocketRejectsUsers checks that connections of other users are closed, even if the
// socket has no file mode.
func TestAdminSocketRejectsUsers(t *testing.T) {
	testkit.Require(t, testkit.Root)

	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: "@" + t.Name(), Net: "unix"}) // abstract sockets have no mode
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := rootListener{l, hclog.NewNullLogger()}.Accept()
			if err != nil {
				return
			}

			_, _ = c.Write([]byte("in"))
			_ = c.Close()
		}
	}()

	connectAs := func(uid int) string {
		var received []byte

		err := thread.Run(func() error {
			const unchanged = ^uintptr(0)

			if _, _, err := syscall.RawSyscall(syscall.SYS_SETRESUID, unchanged, uintptr(uid), unchanged); err != 0 {
				return err
			}

			c, err := net.Dial("unix", "@"+t.Name())
			if err != nil {
				return err
			}
			defer c.Close()

			_ = c.SetDeadline(time.Now().Add(testkit.Timeout))
			b := make([]byte, 8)
			n, _ := c.Read(b)
			received = b[:n]

			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		return string(received)
	}
	if got := connectAs(65534); got != "" {
		t.Errorf("user nobody received %q, want a closed connection", got)
	}

	if got := connectAs(0); got != "in" {
		t.Errorf("root received %q, want in", got)
	}

	for uid, own := range map[uint32]int{1000: 0, 65534: 1000, 1: -1} {
		if isTrusted(uid, own) {
			t.Errorf("isTrusted(%d, %d) = true", uid, own)
		}
	}

	if !isTrusted(0, 1000) || !isTrusted(1000, 1000) {
		t.Error("root and the user of the server must be trusted")
	}
}
