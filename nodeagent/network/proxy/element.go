//go:build linux

package proxy

import (
	"encoding/binary"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// This file encodes the elements of the proxy's nftables sets and maps. A frontend is an address of a service. Its
// Balance has numbered slots with one pod each, and the kernel picks a slot for each connection. A frontend with the
// protocol Any stands for all other ports of a virtual IP, so its keys and pods have no port.
//
// Each part of a concatenated key or value is padded to four bytes. Fields of packets are
// big-endian. Slot numbers, which the kernel generates, have the byte order of the machine.

func frontendBytes(f Frontend) []byte {
	if f.Protocol == Any {
		return f.IP.AsSlice()
	}

	return append(f.IP.AsSlice(), nft.EncodePort(byte(f.Protocol), f.Port)...)
}

func podBytes(pod netip.AddrPort) []byte {
	if pod.Port() == 0 {
		return pod.Addr().AsSlice()
	}

	return append(binary.BigEndian.AppendUint16(pod.Addr().AsSlice(), pod.Port()), 0, 0)
}

// parseSlotElement is the reverse of slotElement. ok is false for an element of another version.
func parseSlotElement(m slotMap, e nftables.SetElement) (f Frontend, slot int, pod netip.AddrPort, ok bool) {
	if m.isAny {
		return parseAddressElement(e)
	}

	// Protocol, port and slot follow the address, with four bytes each.
	size := max(len(e.Key)-12, 0) // of an address
	ip, ok := netip.AddrFromSlice(e.Key[:size])
	if !ok || len(e.Val) < size+4 {
		return f, 0, pod, false
	}

	podIP, _ := netip.AddrFromSlice(e.Val[:size])
	pod = netip.AddrPortFrom(podIP, binary.BigEndian.Uint16(e.Val[size:]))
	f = Frontend{IP: ip, Protocol: Protocol(e.Key[size]), Port: binary.BigEndian.Uint16(e.Key[size+4:])}
	slot = int(binary.NativeEndian.Uint32(e.Key[size+8:]))

	return f, slot, pod, true
}

// parseAddressElement is parseSlotElement for the protocol Any.
func parseAddressElement(e nftables.SetElement) (f Frontend, slot int, pod netip.AddrPort, ok bool) {
	podIP, ok := netip.AddrFromSlice(e.Val)
	if !ok || len(e.Key) != len(e.Val)+4 {
		return f, 0, pod, false
	}

	ip, _ := netip.AddrFromSlice(e.Key[:len(e.Val)])
	slot = int(binary.NativeEndian.Uint32(e.Key[len(e.Val):]))

	return Frontend{IP: ip, Protocol: Any}, slot, netip.AddrPortFrom(podIP, 0), true
}

// slotElement maps a slot of the frontend with a key to a pod. The zero pod gives only the key, for a removal.
func slotElement(key []byte, slot int, pod netip.AddrPort) nftables.SetElement {
	e := nftables.SetElement{
		Key: binary.NativeEndian.AppendUint32(append(make([]byte, 0, len(key)+4), key...), uint32(slot)),
	}
	if pod.IsValid() {
		e.Val = podBytes(pod)
	}

	return e
}

// change adds the elements that change a frontend from one balance to another. Nil means
// that the frontend does not exist.
func (c *changes) change(f Frontend, from, to *Balance) {
	key := frontendBytes(f)
	before := placeOf(f, from)
	after := placeOf(f, to)
	if before != after {
		if before.set != "" {
			c.remove.Put(before.set, nftables.SetElement{Key: key})
		}

		if after.chain != "" {
			c.add.Put(after.set, nftables.SetElement{
				Key:         key,
				VerdictData: &expr.Verdict{Kind: expr.VerdictJump, Chain: after.chain},
			})
		} else if after.set != "" {
			c.add.Put(after.set, nftables.SetElement{Key: key})
		}
	}

	// Each number of slots has its own map. Within one map, only the slots with another pod are written.
	isSameMap := before == after && before.slots != ""
	if before.slots != "" {
		for i, pod := range from.Slots {
			if !isSameMap || to.Slots[i] != pod {
				c.remove.Put(before.slots, slotElement(key, i, netip.AddrPort{}))
			}
		}
	}

	if after.slots != "" {
		for i, pod := range to.Slots {
			if !isSameMap || from.Slots[i] != pod {
				c.add.Put(after.slots, slotElement(key, i, pod))
			}
		}
	}
}

// changes are the elements of one transaction. Removals come first.
type changes struct{ remove, add nft.Elements }

func newChanges() *changes { return &changes{remove: nft.Elements{}, add: nft.Elements{}} }

// place is where a frontend is in the table: its set, and the chain and map of its slots.
type place struct{ set, chain, slots string }

// placeOf returns the place of a frontend. A closed one has no pods and refuses connections, so it needs no slots.
func placeOf(f Frontend, b *Balance) place {
	switch {
	case b == nil:
		return place{}
	case b.IsClosed() && f.Protocol == Any:
		return place{} // a virtual IP refuses all that is not translated
	case b.IsClosed():
		return place{set: setClosed}
	case f.Protocol == Any:
		return place{set: setAddresses, chain: chainOf(f, *b), slots: slotMapOf(f, *b).name()}
	}

	return place{set: setFrontends, chain: chainOf(f, *b), slots: slotMapOf(f, *b).name()}
}

// changesIn returns the changes of the table with the given ranges.
func (d delta) changesIn(r ranges) *changes {
	c := newChanges()
	for _, l := range d {
		if r.isOfFamily(l.frontend.IP) {
			c.change(l.frontend, l.from, l.to)
		}
	}

	return c
}
