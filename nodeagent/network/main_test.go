//go:build linux

package network

import (
	"context"
	"os"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == wireguard.Command {
		if err := wireguard.Serve(context.Background()); err != nil {
			panic(err)
		}

		return
	}

	testkit.Isolate()
	testkit.Main(m)
}
