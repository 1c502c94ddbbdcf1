package meter

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

func TestDiskUseNamesTheLargestTeamsFirst(t *testing.T) {
	disk := &api.DiskParts{Images: 900 << 20, Volumes: 4 << 20, Copies: 1 << 20, Logs: 2 << 20}
	images := map[string]diskspace.Amount{"blog": {Bytes: 100 << 20}, "shop": {Bytes: 800 << 20}, "idle": {}}

	const want = "images take 900 MiB, volumes and their copies 5 MiB, writable layers 0 MiB, logs 2 MiB, " +
		"other files 0 MiB; namespace shop has 800 MiB of pulled images; namespace blog has 100 MiB of pulled images"

	if got := formatDiskUse(disk, images); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
