package gossip

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	// memberlist does not interrupt these at shutdown. They end with their timeouts.
	testkit.Main(m,
		"github.com/hashicorp/memberlist.(*Memberlist).probeNode",
		"github.com/hashicorp/memberlist.(*Memberlist).sendPingAndWaitForAck",
		"github.com/hashicorp/memberlist.(*Memberlist).pushPullNode",
		"github.com/hashicorp/memberlist.(*Memberlist).handleConn",
	)
}
