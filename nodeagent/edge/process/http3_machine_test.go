//go:build linux && !race

package process

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/quic-go/quic-go/http3"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestHTTP3UploadOutlastsAnUpgrade(t *testing.T) {
	n := startSmallEdge(t)
	pid := n.waitForEdge(0)

	transport := &http3.Transport{TLSClientConfig: &tls.Config{ServerName: certifiedHost, InsecureSkipVerify: true}}
	defer transport.Close()

	body, upload := io.Pipe()
	defer upload.Close()

	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://127.0.0.1/", body)
	check(t, err)

	req.Host = certifiedHost
	status := make(chan string, 1)

	go func() {
		resp, err := (&http.Client{Transport: transport, Timeout: 2 * testkit.Timeout}).Do(req)
		if err != nil {
			status <- err.Error()
			return
		}

		resp.Body.Close()

		status <- resp.Status
	}()

	part := make([]byte, 6<<20) // more than the windows, so the edge has begun to read
	_, _ = upload.Write(part)   // an error shows in the status

	n.stopAgent()
	n.cfg.Settings.Log.Level = "warn" // like an upgrade
	n.startAgent("a", 2)
	next := n.waitForEdge(pid)

	_, _ = upload.Write(part)

	if !answersAfterPause(t, next) {
		t.Fatal("the outdated edge has taken a handshake from the next one")
	}

	upload.Close()

	if got := testkit.Receive(t, "the upload ends", status); got != "200 OK" {
		t.Fatalf("got %q, want 200 OK", got)
	}

	testkit.Eventually(t, "the outdated edge exits", func() bool { return syscall.Kill(pid, 0) != nil })
}

// answersAfterPause reports whether a QUIC handshake gets an answer although it arrives while a process is paused.
func answersAfterPause(t *testing.T, pid int) bool {
	c, err := net.Dial("udp", "127.0.0.1:443")
	check(t, err)

	defer c.Close()

	// A listener answers an unknown version with its own ones (RFC 9000, 6).
	packet := make([]byte, 1200)
	copy(packet, "\xc0\x1a\x1a\x1a\x1a")

	check(t, syscall.Kill(pid, syscall.SIGSTOP))
	time.Sleep(50 * time.Millisecond)

	_, _ = c.Write(packet) // the read fails, too

	time.Sleep(50 * time.Millisecond)
	check(t, syscall.Kill(pid, syscall.SIGCONT))
	check(t, c.SetReadDeadline(time.Now().Add(testkit.Timeout)))

	_, err = c.Read(packet)

	return err == nil
}
