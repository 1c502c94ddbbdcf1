package client

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// pipes is a listener for connections in memory.
type pipes chan net.Conn

func (p pipes) Accept() (net.Conn, error) {
	if conn, ok := <-p; ok {
		return conn, nil
	}

	return nil, net.ErrClosed
}

func (pipes) Close() error   { return nil }
func (pipes) Addr() net.Addr { return &net.TCPAddr{} }

func TestParallelRequestsShareOneHandshake(t *testing.T) {
	const requests = 5

	for hasHTTP2, want := range map[bool]int64{true: 1, false: requests} {
		synctest.Test(t, func(t *testing.T) {
			listener := make(pipes)
			defer close(listener)

			slow := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(2 * time.Second) })
			server := httptest.Server{Listener: listener, Config: &http.Server{Handler: slow}, EnableHTTP2: hasHTTP2}
			server.StartTLS()

			var dials atomic.Int64

			c, err := New(Config{
				Addresses: []string{"https://s1:7443"},
				TLS:       &tls.Config{InsecureSkipVerify: true},
				Dial: func(context.Context, string, string) (net.Conn, error) {
					dials.Add(1)
					time.Sleep(time.Millisecond)

					near, far := net.Pipe()
					t.Cleanup(func() { near.Close() })
					listener <- far

					return near, nil
				},
			})
			if err != nil {
				t.Fatal(err)
			}

			var running sync.WaitGroup
			for range requests {
				running.Go(func() {
					if err := c.Call(t.Context(), http.MethodGet, "/healthz", nil, nil, nil); err != nil {
						t.Error(err)
					}
				})
			}

			running.Wait()

			if got := dials.Load(); got != want {
				t.Errorf("with HTTP/2 %t: got %d connections, want %d", hasHTTP2, got, want)
			}
		})
	}
}
