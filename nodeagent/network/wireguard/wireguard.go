//go:build linux

// Package wireguard runs the WireGuard link of a node: in the kernel if that supports it, and
// otherwise in a separate process.
//
// Invariants:
//   - The link works without the agent, until it is deleted. That also ends the process.
//   - Configure keeps the sessions with peers, also after a restart of the agent.
//   - The private key never leaves the node.
package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// LinkName is the name of the link.
const LinkName = "clusterd-wg"

// keepalive also makes a new link start its handshakes immediately. Otherwise peers would use
// the sessions of the previous link for 15 s.
const keepalive = 25 * time.Second

// Peer is another node.
type Peer struct {
	Address netip.Addr
	Subnets []netip.Prefix // the source addresses that it may use
}

// Device is the WireGuard link. Call its methods in the network namespace of the node.
type Device struct {
	key     wgtypes.Key
	process userspace
	applied map[wgtypes.Key]Peer
}

// driver configures one implementation of WireGuard.
type driver interface {
	Device(name string) (*wgtypes.Device, error)
	ConfigureDevice(name string, cfg wgtypes.Config) error
	Close() error
}

// Open reads the node's private key, or creates it. socket is the path at which the process
// is configured.
func Open(keyFile, socket string) (*Device, error) {
	text, err := os.ReadFile(keyFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the WireGuard key: %w", err)
	}

	key, err := wgtypes.ParseKey(string(text))
	if err != nil { // missing or damaged; peers learn the new key from the node's status
		_ = statefile.KeepUnreadable(keyFile) // the pods need their network, with or without a copy

		if key, err = createKey(keyFile); err != nil {
			return nil, fmt.Errorf("create the WireGuard key: %w", err)
		}
	}

	return &Device{key: key, process: userspace{socket: socket}}, nil
}

func createKey(path string) (wgtypes.Key, error) {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return key, err
	}

	return key, atomicfile.Write(path, []byte(key.String()+"\n"))
}

// PublicKey returns the node's public key.
func (d *Device) PublicKey() wgtypes.Key { return d.key.PublicKey() }

// EnsureLink returns the link, and creates it if necessary.
func (d *Device) EnsureLink() (netlink.Link, error) {
	if link, err := netlink.LinkByName(LinkName); err == nil {
		return link, nil
	}

	// A TxQLen of -1 keeps the kernel's default. netlink would send 0 as the length of the queue.
	err := netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: LinkName, TxQLen: -1}})
	if errors.Is(err, errors.ErrUnsupported) {
		if err := d.process.start(); err != nil {
			return nil, fmt.Errorf("the kernel has no module wireguard, and the replacement, "+
				"which needs /dev/net/tun, did not start: %w", err)
		}
	} else if err != nil {
		return nil, fmt.Errorf("add link %s: %w", LinkName, err)
	}

	return netlink.LinkByName(LinkName)
}

// openDriver returns the driver of the link. Callers must close it.
func (d *Device) openDriver(link netlink.Link) (driver, error) {
	if link.Type() != "wireguard" {
		return d.process, nil
	}

	kernel, err := wgctrl.New()
	if err != nil {
		return nil, fmt.Errorf("connect to the kernel: %w", err)
	}

	return kernel, nil
}

// ListHandshakes returns the peers with which a handshake has succeeded since they were added to the link. That takes
// packets in both directions.
func (d *Device) ListHandshakes() (map[wgtypes.Key]bool, error) {
	link, err := netlink.LinkByName(LinkName)
	if err != nil {
		return nil, fmt.Errorf("find link %s: %w", LinkName, err)
	}

	implementation, err := d.openDriver(link)
	if err != nil {
		return nil, err
	}
	defer implementation.Close()

	have, err := implementation.Device(LinkName)
	if err != nil {
		return nil, fmt.Errorf("read link %s: %w", LinkName, err)
	}

	hasHandshake := map[wgtypes.Key]bool{}
	for _, p := range have.Peers {
		hasHandshake[p.PublicKey] = p.LastHandshakeTime.Unix() > 0
	}

	return hasHandshake, nil
}

// Configure sets the key, the port and the peers of the link.
func (d *Device) Configure(link netlink.Link, peers map[wgtypes.Key]Peer) error {
	implementation, err := d.openDriver(link)
	if err != nil {
		return err
	}
	defer implementation.Close()

	have, err := implementation.Device(LinkName)
	if err != nil {
		return fmt.Errorf("read link %s: %w", LinkName, err)
	}

	cfg := wgtypes.Config{PrivateKey: &d.key, Peers: planPeers(have.Peers, d.applied, peers)}

	// In user space, setting the port reopens the socket even if the number is the same.
	if have.ListenPort != api.WireGuardPort {
		cfg.ListenPort = new(api.WireGuardPort)
	}

	d.applied = nil // unknown after an error

	if err := implementation.ConfigureDevice(LinkName, cfg); err != nil {
		return fmt.Errorf("configure link %s: %w", LinkName, err)
	}

	d.applied = peers

	return nil
}

// planPeers returns the changes of peers. It compares with the applied settings, because
// WireGuard itself changes the endpoint of a peer to the source of its packets.
func planPeers(have []wgtypes.Peer, applied, want map[wgtypes.Key]Peer) (changes []wgtypes.PeerConfig) {
	exists := map[wgtypes.Key]bool{}
	for _, p := range have {
		exists[p.PublicKey] = true
		if _, ok := want[p.PublicKey]; !ok {
			changes = append(changes, wgtypes.PeerConfig{PublicKey: p.PublicKey, Remove: true})
		}
	}

	for key, p := range want {
		if exists[key] && p.Address == applied[key].Address && slices.Equal(p.Subnets, applied[key].Subnets) {
			continue
		}

		change := wgtypes.PeerConfig{
			PublicKey:                   key,
			Endpoint:                    &net.UDPAddr{IP: p.Address.AsSlice(), Port: api.WireGuardPort},
			PersistentKeepaliveInterval: new(keepalive),
			ReplaceAllowedIPs:           true,
		}
		for _, s := range p.Subnets {
			change.AllowedIPs = append(change.AllowedIPs, net.IPNet{
				IP:   s.Addr().AsSlice(),
				Mask: net.CIDRMask(s.Bits(), s.Addr().BitLen()),
			})
		}

		changes = append(changes, change)
	}

	// The order only makes the result deterministic.
	slices.SortFunc(changes, func(a, b wgtypes.PeerConfig) int {
		return slices.Compare(a.PublicKey[:], b.PublicKey[:])
	})

	return changes
}
