package limit

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	"golang.org/x/net/http2"
)

// A connection is anonymous until a handler has authenticated its client and called Trust. Until then it takes slots,
// the units in which the Listener bounds memory: one for the TLS handshake, and more for large or concurrent requests.

const (
	// MaxFrameBytes is the smallest limit for HTTP/2 frames that RFC 9113 allows. A server allocates the size that
	// the header of a frame announces.
	MaxFrameBytes = 16 << 10
	// maxCompressedHeaderBytes applies to HTTP/2, where one byte of input can repeat a header of 4 kB.
	maxCompressedHeaderBytes = 16 << 10
	// maxHeaderBytes applies to HTTP/1.1, where large headers take further slots. It is high because the URL of an exec
	// contains its script.
	maxHeaderBytes = 128 << 10
)

// PatchHTTP2 makes a server use the HTTP/2 of golang.org/x/net. The copy in net/http is as old as the Go of the
// build, and that of 1.26.8 lets anyone fill the memory or crash the process (GO-2026-6603, GO-2026-6617).
//
//nolint:staticcheck // x/net has deprecated its server for that copy
func PatchHTTP2(server *http.Server) *http2.Server {
	patched := new(http2.Server)
	_ = http2.ConfigureServer(server, patched) // fails only for a custom list of ciphers

	return patched
}

// ConfigureHTTP prepares a server for ServeTLS with a Listener. It closes an anonymous connection after its first
// response, unless the handler has called Trust. A verified certificate is not enough: a deleted node has one.
//
//nolint:staticcheck // see PatchHTTP2
func ConfigureHTTP(server *http.Server) {
	server.Handler = closeAnonymous(server.Handler)
	server.MaxHeaderBytes = maxHeaderBytes
	server.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		conn, _ := Unwrap[*Conn](c)

		// net/http has no hook for the end of a handshake. A second call of Handshake waits for the one that net/http
		// runs, and returns the same result.
		go func() {
			if c.(*tls.Conn).Handshake() == nil {
				conn.allowRequests()
			}
		}()

		return context.WithValue(ctx, connKey{}, conn)
	}

	// HTTP/2 has its own server. Go 1.27 would bypass the TLSNextProto of one that x/net has configured.
	config := &http.Server{
		MaxHeaderBytes: maxCompressedHeaderBytes,
		HTTP2:          &http.HTTP2Config{MaxReadFrameSize: MaxFrameBytes},
		IdleTimeout:    server.IdleTimeout,
		ErrorLog:       server.ErrorLog,
	}

	patched := PatchHTTP2(config)
	server.RegisterOnShutdown(func() { _ = config.Shutdown(context.Background()) }) // only sends GOAWAY

	server.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){}
	server.TLSNextProto[http2.NextProtoTLS] = func(_ *http.Server, c *tls.Conn, handler http.Handler) {
		conn, _ := Unwrap[*Conn](c)

		// The client's preface comes before the first frame, so it is skipped like a payload.
		counter := &streamCounter{Conn: c, conn: conn, payload: len(http2.ClientPreface)}

		// This method is how net/http passes the context to x/net.
		ctx := handler.(interface{ BaseContext() context.Context }).BaseContext()

		patched.ServeConn(counter, &http2.ServeConnOpts{Context: ctx, Handler: handler, BaseConfig: config})
	}
}

// connKey is the key of the *Conn in the context of a request.
type connKey struct{}

// IsAnonymous reports whether the limits of a Listener apply to the connection of a request.
func IsAnonymous(r *http.Request) bool {
	conn, ok := r.Context().Value(connKey{}).(*Conn)
	return ok && !conn.isTrusted.Load()
}

// Trust calls Conn.Trust for the connection of a request, if that is from a Listener. Call it before the response.
func Trust(w http.ResponseWriter, r *http.Request, user string) {
	if IsAnonymous(r) {
		r.Context().Value(connKey{}).(*Conn).Trust(user)
	}

	// Undo closeAnonymous. The connection is still anonymous if its user has too many others.
	if !IsAnonymous(r) {
		w.Header().Del("Connection")
	}
}

// closeAnonymous keeps idle connections from holding a slot, and from reaching their timeout in a later request.
func closeAnonymous(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if IsAnonymous(r) {
			w.Header().Set("Connection", "close") // GOAWAY in HTTP/2
		}

		next.ServeHTTP(w, r)
	})
}

// frameHeaderBytes is the size of the header of an HTTP/2 frame: three bytes of length, the type, and others
// (RFC 9113, 4.1).
const frameHeaderBytes = 9

// streamCounter takes a slot for each HTTP/2 stream of an anonymous connection but the first. A handler could not
// count them: the server itself answers invalid requests, and holds them until the client reads the answer.
type streamCounter struct {
	*tls.Conn
	conn *Conn

	header    []byte // what was read of the header of the next frame
	payload   int    // bytes until that header
	hasStream bool   // the first stream has begun
}

// Read never crosses the end of a frame. So it does not hold back the request that authenticates the connection
// while a later one waits for its slot.
func (s *streamCounter) Read(p []byte) (int, error) {
	if s.conn.isTrusted.Load() {
		return s.Conn.Read(p)
	}

	if s.payload > 0 {
		n, err := s.Conn.Read(p[:min(len(p), s.payload)])
		s.payload -= n

		return n, err
	}

	n, err := s.Conn.Read(p[:min(len(p), frameHeaderBytes-len(s.header))])

	s.header = append(s.header, p[:n]...)
	if len(s.header) < frameHeaderBytes {
		return n, err
	}

	isStream := http2.FrameType(s.header[3]) == http2.FrameHeaders
	s.payload = int(s.header[0])<<16 | int(s.header[1])<<8 | int(s.header[2])
	s.header = s.header[:0]

	if isStream && s.hasStream {
		if err := s.conn.acquireSlot(); err != nil {
			return 0, err
		}
	}

	s.hasStream = s.hasStream || isStream

	return n, err
}
