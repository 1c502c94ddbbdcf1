//go:build linux

package edge

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"

	"golang.org/x/net/http/httpguts"
)

// findUpgrade returns the protocols to which a request offers to switch, such as websocket, or nil. Other
// offers are removed, and the request is served without them.
func findUpgrade(r *http.Request) []string {
	offer := r.Header["Upgrade"]

	// Only HTTP/1.1 has Upgrade (RFC 9110, 7.8). The rest of a body would mix with the bytes of the new protocol.
	if offer == nil || r.ProtoMajor != 1 || r.ProtoMinor == 0 || r.ContentLength != 0 {
		return nil
	}

	isUpgrade := httpguts.HeaderValuesContainsToken(r.Header["Connection"], "upgrade")
	if !isUpgrade || slices.ContainsFunc(splitList(offer), canCarryRequests) {
		return nil
	}

	return offer
}

// canCarryRequests reports whether a protocol would open a tunnel for HTTP requests that bypass the
// rules: h2c in any spelling, and TLS (RFC 2817).
func canCarryRequests(protocol string) bool {
	name, _, _ := strings.Cut(strings.ToLower(protocol), "/")
	return strings.Contains(name, "h2c") || name == "h2" || name == "http" || name == "tls"
}

// isUpgraded reports whether the pod switches to a protocol that the client has offered.
func isUpgraded(req *request, resp *http.Response) bool {
	if resp.StatusCode != http.StatusSwitchingProtocols || !req.isUpgrade {
		return false
	}

	chosen := resp.Header["Upgrade"]

	return len(chosen) == 1 && httpguts.HeaderValuesContainsToken(req.in.Header["Upgrade"], chosen[0])
}

// setUpgradeHeaders adds the hop-by-hop headers of an upgrade.
func setUpgradeHeaders(h http.Header, protocols []string) {
	h["Connection"] = []string{"Upgrade"}
	h["Upgrade"] = protocols
}

// respellWebSocketHeaders restores the spelling of RFC 6455, which net/http changes to
// Sec-Websocket. Some clients and servers accept no other.
func respellWebSocketHeaders(h http.Header) {
	for name, values := range h {
		if rest, ok := strings.CutPrefix(name, "Sec-Websocket-"); ok {
			delete(h, name)
			h["Sec-WebSocket-"+rest] = values
		}
	}
}

// tunnel connects an upgraded connection with the pod until one side closes it.
func (w *response) tunnel(pod io.ReadWriteCloser) error {
	w.writeHeader(http.StatusSwitchingProtocols)

	client, buffered, err := w.control.Hijack()
	if err != nil {
		return err
	}

	var upload sync.WaitGroup
	upload.Go(func() {
		copyFrames(pod, buffered)
		pod.Close()
	})

	w.bytes = copyFrames(client, pod)
	client.Close()
	pod.Close()
	upload.Wait()

	return nil
}

// copyFrames copies with a small buffer, because most websockets are idle. It hides ReadFrom
// and WriteTo, which would allocate a larger one.
func copyFrames(to io.Writer, from io.Reader) int64 {
	n, _ := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 8<<10))
	return n
}
