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

	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
)

// waitForAddress waits until the machine has the address. At boot, the network may be
// configured after the agent has started.
func waitForAddress(ctx context.Context, address string, interval time.Duration, log hclog.Logger) error {
	logged := false

	for {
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

		if err := wait.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}

// chooseAddress returns the address that other nodes use for this one: the configured one, or
// without that the one with which the machine reaches a server (host:port).
func chooseAddress(configured, server string) (string, error) {
	if configured != "" {
		if net.ParseIP(configured).To4() == nil {
			return "", fmt.Errorf("--address must be an IPv4 address of this machine, got %q", configured)
		}

		return configured, nil
	}

	conn, err := net.Dial("udp4", server) // sends nothing: the kernel only picks a route
	if err != nil {
		return "", fmt.Errorf("--address is required, because there is no route to %s: %w", server, err)
	}
	defer conn.Close()

	address, _, err := net.SplitHostPort(conn.LocalAddr().String())

	return address, err
}
