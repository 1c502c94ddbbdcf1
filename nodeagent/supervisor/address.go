//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
)

// waitForAddress waits until the machine has the address. At boot, the network may be
// configured after the agent has started.
func waitForAddress(ctx context.Context, address string, interval time.Duration, log hclog.Logger) error {
	for logged := false; ; {
		conn, err := net.ListenPacket("udp4", net.JoinHostPort(address, "0"))
		if err == nil {
			return conn.Close()
		}

		if !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("address of the node: %w", err)
		}

		if !logged {
			log.Warn("waiting for the node's address: no network interface has it", "address", address)
			logged = true
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(interval):
		}
	}
}
