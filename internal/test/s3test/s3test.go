// Package s3test runs an S3 server that keeps its objects in memory, and fails when a test says so.
package s3test

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// The bucket that exists from the start, and the credentials. The server checks the ID, but no signatures.
const (
	Bucket          = "backups"
	AccessKeyID     = "s3test-key-id"
	SecretAccessKey = "s3test-secret-key"
)

// Fault answers a request in place of the server and returns true, or returns false to let it pass.
type Fault func(w http.ResponseWriter, r *http.Request) bool

// Server is a running S3 server.
type Server struct {
	URL string // http://IP:PORT, or https://IP:PORT
	CA  string // the PEM certificate that clients of HTTPS must trust

	backend *s3mem.Backend
	handler http.Handler
	fault   atomic.Pointer[Fault]
}

// Start runs a server on loopback until the end of the test.
func Start(t testing.TB) *Server {
	t.Helper()

	return StartAt(t, "127.0.0.1")
}

// StartAt runs a server at an IP address of this machine, such as one that the nodes of a local cluster reach.
func StartAt(t testing.TB, ip string) *Server {
	t.Helper()

	return Serve(t, listen(t, ip))
}

// StartTLSAt is StartAt for clients that only speak HTTPS, such as pgBackRest.
func StartTLSAt(t testing.TB, ip string) *Server {
	t.Helper()

	s := newServer(t)
	s.ListenTLSAt(t, ip)

	return s
}

// ListenTLSAt serves the objects at a further address until the end of a test. It changes URL and CA.
func (s *Server) ListenTLSAt(t testing.TB, ip string) {
	t.Helper()

	ca, err := pki.NewCA("s3test")
	if err != nil {
		t.Fatalf("create the CA of the S3 server: %v", err)
	}

	identity, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s3"}, ip)
	if err != nil {
		t.Fatalf("create the certificate of the S3 server: %v", err)
	}

	s.accept(t, tls.NewListener(listen(t, ip), identity.ServerTLS()))
	s.URL = strings.Replace(s.URL, "http:", "https:", 1)
	s.CA = string(ca.PEM())
}

func listen(t testing.TB, ip string) net.Listener {
	t.Helper()

	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		t.Fatalf("start the S3 server: %v", err)
	}

	return listener
}

// Serve runs a server on a listener until the end of the test.
func Serve(t testing.TB, listener net.Listener) *Server {
	t.Helper()

	s := newServer(t)
	s.accept(t, listener)

	return s
}

func newServer(t testing.TB) *Server {
	t.Helper()

	s := &Server{backend: s3mem.New()}
	s.handler = gofakes3.New(s.backend).Server()

	if err := s.backend.CreateBucket(Bucket); err != nil {
		t.Fatalf("create the bucket: %v", err)
	}

	return s
}

func (s *Server) accept(t testing.TB, listener net.Listener) {
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(s.serve)}}
	server.Start()
	s.URL = server.URL

	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
}

// Location returns restic's name for a prefix in the bucket.
func (s *Server) Location(prefix string) string { return "s3:" + s.URL + "/" + Bucket + "/" + prefix }

// Secret returns the variables with which restic opens a repository on the server.
func Secret(password string) map[string]string {
	return map[string]string{
		"RESTIC_PASSWORD":       password,
		"AWS_ACCESS_KEY_ID":     AccessKeyID,
		"AWS_SECRET_ACCESS_KEY": SecretAccessKey,
	}
}

// SetFault passes all further requests to fault first. nil ends that.
func (s *Server) SetFault(fault Fault) { s.fault.Store(&fault) }

// Down is the fault of a server that drops every connection.
func Down(http.ResponseWriter, *http.Request) bool { panic(http.ErrAbortHandler) }

// Full is the fault of a server without space. It answers like MinIO.
func Full(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodPut {
		return false
	}

	refuse(w, r, http.StatusInsufficientStorage, "XMinioStorageFull",
		"Storage backend has reached its minimum free drive threshold.")

	return true
}

// Keys returns the sorted keys of the bucket's objects that start with prefix.
func (s *Server) Keys(t testing.TB, prefix string) []string {
	t.Helper()

	filter := &gofakes3.Prefix{HasPrefix: true, Prefix: prefix}

	list, err := s.backend.ListBucket(Bucket, filter, gofakes3.ListBucketPage{})
	if err != nil {
		t.Fatalf("list the objects in %s: %v", prefix, err)
	}

	var keys []string
	for _, object := range list.Contents {
		keys = append(keys, object.Key)
	}

	return keys
}

// Delete removes an object.
func (s *Server) Delete(t testing.TB, key string) {
	t.Helper()

	if _, err := s.backend.DeleteObject(Bucket, key); err != nil {
		t.Fatalf("delete %s: %v", key, err)
	}
}

// Damage changes the byte in the middle of an object.
func (s *Server) Damage(t testing.TB, key string) {
	t.Helper()

	object, err := s.backend.GetObject(Bucket, key, nil)
	if err != nil {
		t.Fatalf("get %s: %v", key, err)
	}
	defer object.Contents.Close()

	data, err := io.ReadAll(object.Contents)
	if err != nil {
		t.Fatalf("read %s: %v", key, err)
	}

	data[len(data)/2] ^= 0xff

	_, err = s.backend.PutObject(Bucket, key, object.Metadata, bytes.NewReader(data), int64(len(data)), nil)
	if err != nil {
		t.Fatalf("write %s: %v", key, err)
	}
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	if fault := s.fault.Load(); fault != nil && *fault != nil && (*fault)(w, r) {
		return
	}

	if !strings.Contains(r.Header.Get("Authorization"), "Credential="+AccessKeyID+"/") {
		refuse(w, r, http.StatusForbidden, "InvalidAccessKeyId",
			"The AWS Access Key Id you provided does not exist in our records.")

		return
	}

	// Unlike S3, gofakes3 also wants the length of a request that is sent in chunks.
	if r.Method == http.MethodPut && r.Header.Get("Content-Length") == "" {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}

		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Header.Set("Content-Length", strconv.Itoa(len(body)))
	}

	s.handler.ServeHTTP(w, r)
}

func refuse(w http.ResponseWriter, r *http.Request, status int, code, message string) {
	// A client that is still sending would see a broken connection instead of the answer.
	_, _ = io.Copy(io.Discard, r.Body)

	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
}
