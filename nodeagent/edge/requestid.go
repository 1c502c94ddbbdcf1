//go:build linux

package edge

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"net/http"
)

// requestIDHeader connects the access log with the logs of pods.
const requestIDHeader = "X-Request-Id"

// selectRequestID returns the ID that a client or a load balancer has sent. Otherwise it returns 32
// random hexadecimal digits, like nginx.
func selectRequestID(h http.Header) string {
	if sent := h[requestIDHeader]; len(sent) > 0 && sent[0] != "" {
		return sent[0]
	}

	var random [16]byte
	binary.LittleEndian.PutUint64(random[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(random[8:], rand.Uint64())

	var digits [32]byte
	hex.Encode(digits[:], random[:])

	return string(digits[:])
}
