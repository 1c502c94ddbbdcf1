package limit

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestGateHoldsReadsBack(t *testing.T) {
	for name, want := range map[string]error{"until it opens": nil, "until the connection is closed": net.ErrClosed} {
		t.Run(name, func(t *testing.T) {
			var hasMemory atomic.Bool
			gate := NewGate(func() bool { return !hasMemory.Load() })

			client, server := net.Pipe()
			gated := gate.Wrap(server)
			defer gated.Close()

			result := make(chan error, 1)
			go func() {
				_, err := gated.Read(make([]byte, 1))
				result <- err
			}()

			_, _ = client.Write([]byte("a"))
			testkit.Receive(t, "the reader pauses the gate", gate.Pauses)

			if want == nil {
				hasMemory.Store(true)
				gate.Resume()
			} else {
				gated.Close()
			}

			if err := testkit.Receive(t, "the read returns", result); !errors.Is(err, want) {
				t.Errorf("got the error %v, want %v", err, want)
			}
		})
	}
}
