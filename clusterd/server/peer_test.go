package server

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestStoreRejectsNodes checks that only servers can connect to the peer port of the store. The
// same CA signs the certificates of nodes.
func TestStoreRejectsNodes(t *testing.T) {
	dir := t.TempDir()
	at := freeAddr(t)

	creds, err := openCredentials(dir, "s1", []string{"127.0.0.1"}, nil)
	if err != nil {
		t.Fatal(err)
	}

	server := &Server{cfg: Config{Name: "s1", DataDir: dir, NoSync: true, Peer: at}, peer: at, log: hclog.NewNullLogger()}
	conf := server.newStoreConfig(nil)

	s, err := etcdstore.Open(t.Context(), conf)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	for role, hosts := range map[pki.Role][]string{pki.Server: {"127.0.0.1"}, pki.Node: nil} {
		id, err := creds.current.Load().ca.NewIdentity(pki.ID{Role: role, Name: "x1"}, hosts...)
		if err != nil {
			t.Fatal(err)
		}

		if err := request(t.Context(), at, id.ClientTLS()); (err == nil) != (role == pki.Server) {
			t.Errorf("certificate of a %s: %v", role, err)
		}
	}
}

func freeAddr(t *testing.T) string {
	t.Helper()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	return l.Addr().String()
}

// request sends a request over TLS and reads the response. With TLS 1.3, a server rejects a
// client certificate only after the handshake.
func request(ctx context.Context, addr string, conf *tls.Config) error {
	conn, err := (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))

	if _, err := io.WriteString(conn, "GET /version HTTP/1.0\r\n\r\n"); err != nil {
		return err
	}

	_, err = io.ReadFull(conn, make([]byte, len("HTTP/1.0")))

	return err
}
