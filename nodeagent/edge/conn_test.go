//go:build linux

package edge

import (
	"bufio"
	"io"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestPlainHTTPOnThePortOfHTTPS(t *testing.T) {
	c := dialFrom(1, start(t).listeners.HTTPS.Addr().String())
	defer c.Close()

	_, _ = io.WriteString(c, rawGet+"\r\n")

	if got := flatten(http.ReadResponse(bufio.NewReader(c), nil)); got.Get("Status") != "400" {
		t.Errorf("got %v, want status 400", got)
	}
}

func TestShedUploadEndsWithoutGrace(t *testing.T) {
	p := newProxy(Config{})
	p.closeGrace = time.Hour

	f := startProxy(t, p)
	f.setPaths("")

	steps := make(chan bool, 2)
	f.startService("web", func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.ReadAll(r.Body)
		steps <- true
		<-r.Context().Done()
		steps <- true
	})

	f.open("POST / HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n")
	testkit.Receive(t, "the pod has the upload", steps)

	p.clients.Shed(func(netip.Addr, int64) bool { return false })
	testkit.Receive(t, "the request to the pod ends", steps)
}
