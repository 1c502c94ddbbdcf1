//go:build linux

package wireguard

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

func TestPlanPeers(t *testing.T) {
	same := wgtypes.Key{1}
	moved := wgtypes.Key{2}
	deleted := wgtypes.Key{3}
	lost := wgtypes.Key{4}
	a := Peer{Address: netip.MustParseAddr("10.0.0.1")}

	b := Peer{Address: netip.MustParseAddr("10.0.0.2")}
	have := []wgtypes.Peer{{PublicKey: same}, {PublicKey: moved}, {PublicKey: deleted}}
	got := ""
	for _, c := range planPeers(have, map[wgtypes.Key]Peer{same: a, moved: a, lost: a},
		map[wgtypes.Key]Peer{same: a, moved: b, lost: a}) {
		got += fmt.Sprintln(c.PublicKey[0], c.Remove, c.Endpoint)
	}

	if want := "2 false 10.0.0.2:7948\n3 true <nil>\n4 false 10.0.0.1:7948\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func FuzzParseResponse(f *testing.F) {
	f.Add("listen_port=7948\npublic_key=" + strings.Repeat("ab", wgtypes.KeyLen) + "\nerrno=0\n\n")
	f.Add("public_key=ab\n")
	f.Fuzz(func(t *testing.T, response string) {
		if _, err := parseResponse(strings.NewReader(response)); err == nil && !strings.Contains(response, "errno") {
			t.Error("an incomplete response was accepted")
		}
	})
}
