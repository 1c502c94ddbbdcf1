//go:build linux

package access

import (
	"os"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/mounttest"
)

func TestMain(m *testing.M) {
	mounttest.Enter()
	os.Exit(m.Run())
}
