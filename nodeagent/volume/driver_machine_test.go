//go:build linux

package volume

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver/drivertest"
)

func TestDriverConformance(t *testing.T) {
	n := newNode(t)

	drivertest.Run(t, drivertest.Config{
		Open: func() driver.Driver {
			n.open()
			return n.Driver()
		},
		Size: func(_ api.DriverVolume, dir string) int64 {
			var st unix.Statfs_t
			must(t, unix.Statfs(dir, &st))

			return int64(st.Blocks) * st.Bsize
		},
	})
}
