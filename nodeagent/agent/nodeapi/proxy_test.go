package nodeapi

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestForwardGet checks that a GET request reaches a pod with its path and headers, and that answers
// other than plain HTTP responses are errors.
func TestForwardGet(t *testing.T) {
	type answer struct {
		raw  string // written instead of a response of package http
		code int    // 0: an error
		want string
	}
	for name, test := range map[string]answer{
		"response": {code: 418, want: "GET /a%2Fb?x=1 */*"},
		"early hints": {
			raw:  "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
			code: 200,
			want: "ok",
		},
		"continue": {
			raw:  "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
			code: 200,
			want: "ok",
		},
		"upgrade":       {raw: "HTTP/1.1 101 Switching Protocols\r\n\r\n", want: "unexpected status 101"},
		"no status":     {raw: "HTTP/1.1 999 \r\n\r\n", want: "unexpected status 999"},
		"other program": {raw: "SSH-2.0-OpenSSH\r\n", want: "malformed HTTP"},
		"long header":   {raw: "HTTP/1.1 200 OK\r\nA: " + strings.Repeat("x", 2*maxPodHeader), want: "EOF"},
	} {
		t.Run(name, func(t *testing.T) {
			pod := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if test.raw == "" {
					w.WriteHeader(test.code)
					fmt.Fprint(w, r.Method+" "+r.RequestURI+" "+r.Header.Get("Accept"))

					return
				}

				conn, _, err := http.NewResponseController(w).Hijack()
				if err != nil {
					t.Error(err)
					return
				}
				defer conn.Close()

				fmt.Fprint(conn, test.raw)
			}))
			defer pod.Close()

			address := pod.Listener.Addr().String()

			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			r := httptest.NewRequest("GET", "/", nil)
			w := httptest.NewRecorder()
			r.Header.Set("Accept", "*/*")

			target, err := url.ParseRequestURI("/a%2Fb?x=1")
			if err != nil {
				t.Fatal(err)
			}

			err = forwardGet(w, r, conn, address, target)
			if test.code == 0 {
				if !api.Is(err, api.Conflict) || !strings.Contains(err.Error(), test.want) {
					t.Errorf("got %v, want a conflict with %q", err, test.want)
				}

				return
			}

			if err != nil || w.Code != test.code || w.Body.String() != test.want {
				t.Errorf("got %d %q: %v, want %d %q", w.Code, w.Body, err, test.code, test.want)
			}
		})
	}
}
