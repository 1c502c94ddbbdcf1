//go:build linux

package access

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

func TestUnchangedCheckpointIsNotWritten(t *testing.T) {
	names := map[resolvedName]time.Time{}
	for i := range 20 {
		names[resolvedName{Host: fmt.Sprint("host", i)}] = time.Unix(0, 0)
	}

	f := &Firewall{
		cfg: Config{Path: filepath.Join(t.TempDir(), "access.json")},
		state: state{
			lists:    map[listKey]*netpolicy.List{{}: {}},
			resolved: map[api.Ref]map[resolvedName]time.Time{{}: names},
		},
	}

	must(t, f.save())
	must(t, os.Remove(f.cfg.Path))
	must(t, f.save())

	if _, err := os.Stat(f.cfg.Path); err == nil {
		t.Error("got a second write of the same checkpoint, want none")
	}

	clear(names)
	must(t, f.save())
	must(t, os.Remove(f.cfg.Path))
}
