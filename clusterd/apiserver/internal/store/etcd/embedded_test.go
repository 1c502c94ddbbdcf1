package etcd

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store/storetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/etcdtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	etcdtest.Serve()
	os.Exit(m.Run())
}

// markSlow marks a test that mostly waits for etcd. It runs in parallel with others, and not with -short.
func markSlow(t *testing.T) {
	t.Helper()
	testkit.SkipIfShort(t, "it waits for elections of etcd")
	t.Parallel()
}

func TestEtcd(t *testing.T) {
	markSlow(t)

	storetest.Run(t, func(t *testing.T) store.Store {
		conf := etcdConfig(t, t.TempDir())
		conf.NoSync = true // on a busy disk, fsync can take longer than etcd allows for a request

		return openEtcdWith(t, conf)
	})
}

// etcdConfig returns the configuration of a single-member cluster with a peer certificate.
func etcdConfig(t testing.TB, dir string) Config {
	cert, key := selfSigned(t)
	log := hclog.New(&hclog.LoggerOptions{Name: "etcd", Level: hclog.Error, Output: testWriter{t}})

	return Config{Dir: dir, Name: "s1", PeerCert: cert, PeerKey: key, PeerCA: cert, Log: log}
}

func openEtcd(t testing.TB, dir string) *Embedded {
	t.Helper()
	return openEtcdWith(t, etcdConfig(t, dir))
}

func openEtcdWith(t testing.TB, conf Config) *Embedded {
	t.Helper()

	s, err := Open(t.Context(), conf)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = s.Close() })

	return s
}

// testWriter fails the test when an error is logged. It ignores warnings, which etcd logs
// on a busy machine.
type testWriter struct{ t testing.TB }

func (w testWriter) Write(b []byte) (int, error) {
	w.t.Errorf("etcd logged: %s", b)
	return len(b), nil
}

func selfSigned(t testing.TB) (certFile, keyFile string) {
	t.Helper()

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	tmpl := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "server:s1"},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}

	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}

	raw, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}

		return path
	}

	return write("cert.pem", "CERTIFICATE", der), write("key.pem", "EC PRIVATE KEY", raw)
}

// crashDir is the environment variable that makes this test binary the writer for
// TestEtcdSurvivesKill.
const crashDir = "CLUSTERD_TEST_CRASH_DIR"

// TestEtcdSurvivesKill checks that acknowledged writes exist after kill -9.
func TestEtcdSurvivesKill(t *testing.T) {
	markSlow(t)

	if dir := os.Getenv(crashDir); dir != "" {
		writeForever(t, dir)
	}

	dir := t.TempDir()
	acked := map[string]int64{}
	for round := range 3 {
		cmd := exec.Command(os.Args[0], "-test.run=^TestEtcdSurvivesKill$")
		cmd.Env = append(os.Environ(), crashDir+"="+dir, "TMPDIR="+t.TempDir()) // a killed process removes no files

		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}

		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		lines := bufio.NewScanner(out)
		before := len(acked)
		for lines.Scan() {
			var key string
			var rev int64
			if n, _ := fmt.Sscanf(lines.Text(), "acked %s %d", &key, &rev); n == 2 {
				acked[key] = rev
			}

			if len(acked) == before+200 {
				_ = cmd.Process.Kill() // the round fails below if it has exited
			}
		}

		_ = cmd.Wait() // reports the signal

		if len(acked) < before+200 {
			t.Fatalf("round %d: the writer exited after %d writes", round, len(acked)-before)
		}
	}

	s := openEtcd(t, dir)
	for key, rev := range acked {
		e, err := s.Get(t.Context(), key)
		if err != nil || e.Revision != rev || string(e.Value) != key {
			t.Fatalf("%s was acknowledged at revision %d, got %+v: %v", key, rev, e, err)
		}
	}

	t.Logf("%d acknowledged writes survived three kills", len(acked))
}

// writeForever writes from four goroutines, and prints acknowledged writes.
func writeForever(t *testing.T, dir string) {
	s, err := Open(t.Context(), etcdConfig(t, dir))
	if err != nil {
		t.Fatal(err)
	}

	var out sync.Mutex
	var wg sync.WaitGroup
	for w := range 4 {
		wg.Go(func() {
			for i := 0; ; i++ {
				key := fmt.Sprintf("/c/%d/%d/%d", os.Getpid(), w, i)

				rev, err := s.Commit(t.Context(), store.Txn{Then: []store.Op{store.Put(key, []byte(key))}})
				if errors.Is(err, store.ErrNoLeader) { // a timeout on a busy machine
					continue
				}

				if err != nil {
					t.Error(err)
					return
				}

				out.Lock()
				fmt.Printf("acked %s %d\n", key, rev)
				out.Unlock()
			}
		})
	}

	wg.Wait()
}

func TestEtcdReopens(t *testing.T) {
	markSlow(t)

	dir := t.TempDir()
	s := openEtcd(t, dir)

	var rev int64

	retry(t, "write /a", func() (err error) {
		rev, err = s.Commit(t.Context(), store.Txn{Then: []store.Op{store.Put("/a", []byte("1"))}})
		return err
	})

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	s = openEtcd(t, dir)
	e, err := s.Get(t.Context(), "/a")
	if err != nil || e.Revision != rev {
		t.Fatalf("got %+v, %v; want revision %d", e, err, rev)
	}
}

// TestEtcdClientIsPrivate checks that other users cannot access the client socket.
func TestEtcdClientIsPrivate(t *testing.T) {
	markSlow(t)

	dir := t.TempDir()
	openEtcd(t, dir)

	st, err := os.Stat(filepath.Join(dir, "client"))
	if err == nil && st.Mode().Perm() != 0o700 {
		t.Errorf("the socket's directory has mode %v, want 0700", st.Mode())
	}

	deep := filepath.Join(t.TempDir(), strings.Repeat("d", 120))
	s := openEtcd(t, deep)
	if _, err := s.Revision(t.Context()); err != nil {
		t.Error(err)
	}

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	if _, err := os.Stat(filepath.Dir(s.socket)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("temporary directory of the socket after Close: got %v, want ErrNotExist", err)
	}
}

func TestEtcdRequiresPeerCertificates(t *testing.T) {
	if _, err := Open(t.Context(), Config{Dir: t.TempDir()}); err == nil {
		t.Fatal("opened a store without peer certificates")
	}
}

func BenchmarkCommit(b *testing.B) {
	value := make([]byte, 1000)
	for name, open := range map[string]func() store.Store{
		"memory": func() store.Store { return store.NewMemory() },
		"etcd":   func() store.Store { return openEtcd(b, b.TempDir()) },
	} {
		b.Run(name, func(b *testing.B) {
			s := open()
			b.ReportAllocs()

			for b.Loop() {
				if _, err := s.Commit(b.Context(), store.Txn{Then: []store.Op{store.Put("/k", value)}}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// kill -9 leaves the page cache, so TestEtcdSurvivesKill would pass without fsync.
func TestEtcdSyncsByDefault(t *testing.T) {
	cfg, socket, err := etcdConfig(t, t.TempDir()).embed()
	if err != nil {
		t.Fatal(err)
	}
	defer removeSocketDir(socket)

	if cfg.UnsafeNoFsync {
		t.Error("got a member without fsync, want one whose writes survive a power loss")
	}
}
