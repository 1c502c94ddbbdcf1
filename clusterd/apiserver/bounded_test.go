package apiserver

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// slowReader is the connection of a client that reads rate bytes per second.
type slowReader struct {
	http.ResponseWriter
	ctx      context.Context
	rate     int
	expire   func() // ends ctx, as a deadline ends a connection
	received int    // number of bytes
	maxWrite int    // largest write in bytes
}

func (r *slowReader) Flush() {}
func (r *slowReader) SetWriteDeadline(t time.Time) error {
	time.AfterFunc(time.Until(t), r.expire)
	return nil
}

func (r *slowReader) Write(b []byte) (int, error) {
	r.maxWrite = max(r.maxWrite, len(b))
	duration := 24 * time.Hour

	if r.rate > 0 {
		duration = time.Duration(len(b)) * time.Second / time.Duration(r.rate)
	}

	select {
	case <-time.After(duration):
		r.received += len(b)
		return len(b), nil
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	}
}

// TestSlowClients checks that a client that reads slowly receives everything, and that the
// connection of a client that reads nothing is closed. Neither may block other requests, or make
// the server buffer a second copy of all objects (kubernetes#119415, kubernetes#102259).
func TestSlowClients(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const objects, size = 50, 100_000
		for i := range objects {
			put(t, s, fmt.Sprint("/v1/namespaces/default/configs/c", i),
				fmt.Sprintf(`{"spec":{"data":{"k":%q}}}`, strings.Repeat("x", size)), http.StatusCreated)
		}

		for _, query := range []string{"", "?watch=true"} {
			for rate, timeout := range map[int]time.Duration{
				50_000: 2 * objects * size / 50_000 * time.Second,
				0:      limit.WriteTimeout + time.Second,
			} {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				connection, expire := context.WithCancel(ctx)
				w := &slowReader{ResponseWriter: httptest.NewRecorder(), ctx: connection, expire: expire, rate: rate}
				served := make(chan struct{})
				go func() {
					defer close(served)

					s.InProcess(ann).ServeHTTP(w,
						httptest.NewRequestWithContext(ctx, http.MethodGet, "/v1/configs"+query, nil))
				}()
				time.Sleep(2 * time.Second)

				if taken := s.adminQueue.Stats().InUse; taken > 0 {
					t.Errorf("%q at %d bytes/s: uses %d slots of flow control after 2 s, want 0", query, rate, taken)
				}

				<-served

				if rate > 0 && w.received < objects*size {
					t.Errorf("%q at %d bytes/s: received only %d bytes", query, rate, w.received)
				}

				if rate == 0 && ctx.Err() != nil {
					t.Errorf("%q: the connection of a client that reads nothing is still open after %s", query, timeout)
				}

				if w.maxWrite > 2*size {
					t.Errorf("%q: a single write has %d bytes, want less than two objects", query, w.maxWrite)
				}

				cancel()
			}
		}
	})
}

// No kind of response, and no body that does not arrive, keeps a slot from others.
func TestStalledClientsHoldNoSlot(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const configs = "/v1/namespaces/default/configs/"

		put(t, s, configs+"small", `{"spec":{"data":{"k":"v"}}}`, http.StatusCreated)

		for _, path := range []string{configs + "small", configs + "missing", "/v1/me", "/v1/openapi.json", "/v1/none"} {
			connection, expire := context.WithCancel(t.Context())
			w := &slowReader{ResponseWriter: httptest.NewRecorder(), ctx: connection, expire: expire}

			go s.InProcess(ann).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))

			time.Sleep(2 * time.Second)

			if taken := s.adminQueue.Stats().InUse; taken > 0 {
				t.Errorf("%s: uses %d slots, want 0", path, taken)
			}

			if time.Sleep(limit.WriteTimeout); connection.Err() == nil {
				t.Errorf("%s: the write has no deadline", path)
			}

			expire()
		}

		body, send := io.Pipe()
		w := httptest.NewRecorder()

		go s.InProcess(ann).ServeHTTP(w, httptest.NewRequest(http.MethodPut, configs+"late", body))

		time.Sleep(2 * time.Second)

		if taken := s.adminQueue.Stats().InUse; taken > 0 {
			t.Errorf("a late body: uses %d slots, want 0", taken)
		}

		_, _ = io.WriteString(send, `{"spec":{"data":{"k":"v"}}}`)
		send.Close()
		time.Sleep(time.Second)

		if code, got := call(s, ann, http.MethodGet, configs+"late", ""); code != http.StatusOK {
			t.Errorf("a late body: got %d %s, want it stored", code, got)
		}
	})
}
