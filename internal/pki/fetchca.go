package pki

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"net"
)

// FetchCA returns, in PEM format, the certificate of the CA with a pin from the server that dial connects to. It
// sends nothing but the TLS handshake. The error wraps a *PinError if the server has another CA.
func FetchCA(ctx context.Context, pin string, dial func() (net.Conn, error)) ([]byte, error) {
	if checkHex("pin", pin, sha256.Size) != nil {
		return nil, fmt.Errorf("a fingerprint has %d characters of 0-9 and a-f, got %q", 2*sha256.Size, pin)
	}

	raw, err := dial()
	if err != nil {
		return nil, err
	}

	conn := tls.Client(raw, pinnedTLS(pin))
	defer conn.Close()

	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}

	// The handshake has succeeded only if the chain has this certificate.
	ca := findPinned(conn.ConnectionState().PeerCertificates, pin)

	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}), nil
}
