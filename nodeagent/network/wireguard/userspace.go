//go:build linux

package wireguard

import (
	"bufio"
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
)

// Command is the argument with which this program must call Serve.
const Command = "wireguard"

// callTimeout limits one request to the process, including its start.
const callTimeout = 20 * time.Second

// Serve runs WireGuard in this process, until its link is deleted or ctx ends. Standard input
// is the listening socket for its configuration.
func Serve(ctx context.Context) error {
	listener, err := net.FileListener(os.Stdin)
	if err != nil {
		return fmt.Errorf("standard input: %w; use nodeagent run, which starts this command", err)
	}
	defer listener.Close()

	link, err := tun.CreateTUN(LinkName, device.DefaultMTU)
	if err != nil {
		return fmt.Errorf("create link %s: %w", LinkName, err)
	}

	// The library would log each packet to an unreachable peer.
	dev := device.NewDevice(alwaysUp{link}, conn.NewDefaultBind(), device.NewLogger(device.LogLevelSilent, ""))
	defer dev.Close()

	if err := dev.Up(); err != nil {
		return fmt.Errorf("start WireGuard: %w", err)
	}

	failed := make(chan error, 1)
	go func() { failed <- acceptRequests(listener, dev) }()

	select {
	case <-ctx.Done():
	case <-dev.Wait():
	case err = <-failed:
	}

	return err
}

// acceptRequests passes the agent's connections to the device, until the listener fails.
func acceptRequests(listener net.Listener, dev *device.Device) error {
	for {
		c, err := listener.Accept()
		if err != nil {
			return fmt.Errorf("accept a request: %w", err)
		}

		go dev.IpcHandle(c)
	}
}

// alwaysUp hides the state of a link. So the device opens its port when it is configured, and
// the agent gets the error if the port is in use.
type alwaysUp struct{ tun.Device }

func (alwaysUp) Events() <-chan tun.Event { return nil }

// userspace is the driver of the process that runs Serve. It uses the protocol in
// https://www.wireguard.com/xplatform/. wgctrl does that only for sockets in one directory of
// the machine, which the nodes of a local cluster share.
type userspace struct{ socket string }

// start starts the process in a new session, and waits until it has created the link.
func (u userspace) start() error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}

	listener, err := detached.Listen(u.socket) // only for root, because the process returns its key
	if err != nil {
		return err
	}

	process, err := detached.Start(detached.Command{
		Path:  exe,
		Args:  []string{exe, Command},
		Env:   os.Environ(),
		Files: []uintptr{listener.Fd(), detached.Null, uintptr(syscall.Stderr)},
	})
	_ = listener.Close() // so that the request below fails at once if the process exits

	if err != nil {
		return err
	}

	defer process.Release()

	_, err = u.Device(LinkName)

	return err
}

// Close does nothing, because each request has its own connection.
func (userspace) Close() error { return nil }

// Device returns the port, and the keys and last handshakes of the peers.
func (u userspace) Device(string) (*wgtypes.Device, error) { return u.call("get=1\n") }

// ConfigureDevice applies the settings that Configure uses.
func (u userspace) ConfigureDevice(_ string, cfg wgtypes.Config) error {
	var request strings.Builder
	fmt.Fprintf(&request, "set=1\nprivate_key=%x\n", cfg.PrivateKey[:])

	if cfg.ListenPort != nil {
		fmt.Fprintf(&request, "listen_port=%d\n", *cfg.ListenPort)
	}

	for _, p := range cfg.Peers {
		fmt.Fprintf(&request, "public_key=%x\n", p.PublicKey[:])

		if p.Remove {
			request.WriteString("remove=true\n")
			continue
		}

		fmt.Fprintf(&request, "endpoint=%s\npersistent_keepalive_interval=%.0f\nreplace_allowed_ips=true\n",
			p.Endpoint, p.PersistentKeepaliveInterval.Seconds())

		for _, subnet := range p.AllowedIPs {
			fmt.Fprintf(&request, "allowed_ip=%s\n", &subnet)
		}
	}

	_, err := u.call(request.String())

	return err
}

func (u userspace) call(request string) (*wgtypes.Device, error) {
	c, err := net.Dial("unix", u.socket)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(callTimeout))

	if _, err := io.WriteString(c, request+"\n"); err != nil {
		return nil, err
	}

	return parseResponse(c)
}

// parseResponse reads lines of the form key=value. The last one has the error number.
func parseResponse(r io.Reader) (*wgtypes.Device, error) {
	var dev wgtypes.Device
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		key, value, _ := strings.Cut(lines.Text(), "=")
		number, _ := strconv.Atoi(value) // fails for the values that are not used as numbers
		switch key {
		case "listen_port":
			dev.ListenPort = number
		case "public_key":
			if b, _ := hex.DecodeString(value); len(b) == wgtypes.KeyLen {
				dev.Peers = append(dev.Peers, wgtypes.Peer{PublicKey: wgtypes.Key(b)})
			}
		case "last_handshake_time_sec":
			if len(dev.Peers) > 0 {
				dev.Peers[len(dev.Peers)-1].LastHandshakeTime = time.Unix(int64(number), 0)
			}
		case "errno":
			if number != 0 {
				// wireguard-go sends negative numbers.
				return nil, syscall.Errno(max(number, -number))
			}

			return &dev, nil
		}
	}

	return nil, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}
