package pathprobe

import (
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

var tunnel = Link{MTU: 1450, Overhead: 50}

func TestMTUIsStableAndCheap(t *testing.T) {
	for name, c := range map[string]struct {
		link                            Link
		peers, limit, lossPercent, want int
	}{
		"large cluster":               {tunnel, 150, 1450, 0, 0},
		"large cluster in a VPN":      {tunnel, 150, 1355, 0, 1350},
		"packet loss":                 {tunnel, 1, 1450, 25, 0},
		"packet loss in a VPN":        {tunnel, 1, 1355, 25, 1350},
		"below all sizes":             {tunnel, 1, 1000, 0, 1230},
		"peer is down":                {tunnel, 1, 0, 0, 0},
		"direct path in a VLAN":       {Link{MTU: 1500}, 1, 1400, 0, 1400},
		"jumbo frames":                {Link{MTU: 9001}, 1, 9001, 0, 0},
		"switch without jumbo frames": {Link{MTU: 9000}, 1, 1500, 0, 1500},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var p *MTUProber
				var sent, changes atomic.Int64
				random := rand.New(rand.NewPCG(1, 1))
				send := func(to netip.Addr, m []byte) error {
					sent.Add(1)

					if len(m)+headersSize <= c.limit && random.IntN(100) >= c.lossPercent {
						go p.Receive(to, []byte{typeMTUReply, m[1], m[2]})
					}

					return nil
				}
				p = NewMTUProber(MTUConfig{
					File:    filepath.Join(t.TempDir(), "mtus.json"),
					Send:    send,
					Changed: func() { changes.Add(1) },
					Log:     hclog.NewNullLogger(),
				})

				peers := map[netip.Addr]Link{}
				for _, peer := range newPeers(c.peers) {
					peers[peer.Address] = c.link
				}

				p.SetPeers(peers)
				go p.Run(t.Context())
				time.Sleep(time.Minute)
				sent.Store(0)
				changes.Store(0)
				time.Sleep(600 * time.Second)

				got := NewMTUProber(p.cfg).SetPeers(peers)[newPeers(1)[0].Address]
				rate := sent.Load() / 600
				if got != c.want || changes.Load() > 0 || rate > 30 {
					t.Errorf("got MTU %d, %d changes and %d requests per second, want %d, 0 and at most 30",
						got, changes.Load(), rate, c.want)
				}
			})
		})
	}
}

// No message selects an MTU outside of the probed range.
func FuzzReceiveMTU(f *testing.F) {
	for _, seed := range [][]byte{nil, {typeMTUReply, 0, 1}, {typeMTUReply, 255, 255}, {typeMTURequest, 5}} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, message []byte) {
		p := NewMTUProber(MTUConfig{Send: func(netip.Addr, []byte) error { return nil }, Log: hclog.NewNullLogger()})
		peer := newPeers(1)[0].Address
		p.SetPeers(map[netip.Addr]Link{peer: tunnel})

		for range searchRounds {
			p.startRound()
			p.Receive(peer, message)
			p.endRound()
		}

		if mtu := p.targets[peer].current; mtu < 1230 || mtu > 1450 {
			t.Errorf("got MTU %d, want 1230 to 1450", mtu)
		}
	})
}
