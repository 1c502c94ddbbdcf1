package limit

import (
	"bytes"
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http2"
)

// dialHTTP2 starts a server with a handler, and returns a connection to it whose answers are discarded.
func dialHTTP2(t *testing.T, handler http.HandlerFunc) io.Writer {
	p := newPort(t)

	server := &httptest.Server{Listener: p.limited, Config: &http.Server{Handler: handler}, EnableHTTP2: true}
	ConfigureHTTP(server.Config)
	server.StartTLS()

	conn := tls.Client(p.dial(1), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	go func() { _, _ = io.Copy(io.Discard, conn) }()

	_, _ = io.WriteString(conn, http2.ClientPreface)
	_ = http2.NewFramer(conn, nil).WriteSettings()

	return conn
}

func TestStreamsAreBoundedUntilAuthentication(t *testing.T) {
	const (
		streams = 200
		get     = "\x82\x87\x84" // in HPACK: GET, https and /
		invalid = get + "\x00\x02te\x01x"
	)

	for name, c := range map[string]struct {
		invalidStreams int // come first, and reach no handler
		isTrusted      bool
		want           int64
	}{
		"anonymous":              {want: maxConnSlots},
		"answered by the server": {invalidStreams: 5, want: maxConnSlots - 5},
		"authenticated":          {isTrusted: true, want: streams},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var started atomic.Int64

				conn := dialHTTP2(t, func(w http.ResponseWriter, r *http.Request) {
					if started.Add(1) == maxConnSlots && c.isTrusted {
						Trust(w, r, User{})
					}

					<-t.Context().Done()
				})

				var record bytes.Buffer
				for i := range streams {
					frame := http2.HeadersFrameParam{StreamID: uint32(2*i + 1), EndHeaders: true, EndStream: true}

					frame.BlockFragment = []byte(get)
					if i < c.invalidStreams {
						frame.BlockFragment = []byte(invalid)
					}

					_ = http2.NewFramer(&record, nil).WriteHeaders(frame)
				}

				go func() { _, _ = conn.Write(record.Bytes()) }()

				synctest.Wait()

				if got := started.Load(); got != c.want {
					t.Errorf("got %d requests, want %d", got, c.want)
				}
			})
		})
	}
}
