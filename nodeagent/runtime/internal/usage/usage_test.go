//go:build linux

package usage

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestInterfacesLeaveOutLoopback(t *testing.T) {
	got := newInterfaces(procfs.NetDev{
		"lo": {Name: "lo", RxBytes: 500, TxBytes: 500},
		"eth0": {
			Name:      "eth0",
			RxBytes:   1234567,
			RxPackets: 890,
			RxErrors:  1,
			RxDropped: 2,
			TxBytes:   7654321,
			TxPackets: 987,
			TxErrors:  3,
			TxDropped: 4,
		},
	})

	want := []runtime.Interface{{
		Name:     "eth0",
		Received: runtime.Traffic{Bytes: 1234567, Packets: 890, Errors: 1, Dropped: 2},
		Sent:     runtime.Traffic{Bytes: 7654321, Packets: 987, Errors: 3, Dropped: 4},
	}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("interfaces (-want +got):\n%s", diff)
	}
}
