//go:build linux

package containerd

import "testing"

func TestVersionsBefore16AreTooOld(t *testing.T) {
	for version, want := range map[string]bool{
		"1.4.13": true, "1.5.9-0ubuntu3": true, "0.2.9": true,
		"1.6.0": false, "1.10.1": false, "2.0.0-rc.1": false, "": false, "c0ffee": false,
	} {
		if got := isTooOld(version); got != want {
			t.Errorf("%q: got too old %t, want %t", version, got, want)
		}
	}
}
