//go:build linux

package volume

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

func TestLayersLeaveRoomOnTheDisk(t *testing.T) {
	const gi = 1 << 30

	for name, c := range map[string]struct{ previous, free, want int64 }{
		"empty disk":           {free: 90 * gi, want: 25 * gi},
		"used disk":            {free: 28 * gi, want: 10 * gi},
		"reboot":               {previous: 15 * gi, free: 28 * gi, want: 15 * gi},
		"reboot of a full one": {previous: 15 * gi, free: 15 * gi, want: 7 * gi},
		"full disk":            {free: gi, want: minLayersSize},
	} {
		if got := computeLayersSize(25*gi, c.previous, diskspace.Usage{Size: 100 * gi, Free: c.free}); got != c.want {
			t.Errorf("%s: got %d MiB, want %d MiB", name, got>>20, c.want>>20)
		}
	}
}

func TestLayersAreBoundedUntilTheNextBoot(t *testing.T) {
	n := newNode(t)
	l := &Layers{
		Image:   n.cfg.DataDir + "/layers",
		Point:   n.cfg.RunDir + "/layers",
		MaxSize: minLayersSize,
		Log:     hclog.NewNullLogger(),
	}
	must(t, l.Mount())

	var file unix.Stat_t
	must(t, unix.Stat(l.Image, &file))

	if file.Blocks*512 < minLayersSize {
		t.Errorf("%d bytes are allocated, want %d", file.Blocks*512, minLayersSize)
	}

	var err error
	for i := 0; i < 10_000 && err == nil; i++ {
		err = os.WriteFile(filepath.Join(l.Point, strconv.Itoa(i)), nil, 0o600)
	}

	if !errors.Is(err, unix.ENOSPC) {
		t.Errorf("creating files ended with %v, want %v", err, unix.ENOSPC)
	}

	must(t, l.Mount()) // as a restarted agent does

	if usage, err := l.Usage(); err != nil || !usage.IsLow() {
		t.Errorf("after a restart: got %+v (%v), want the full file system", usage, err)
	}

	n.reboot()
	must(t, l.Mount())

	if usage, err := l.Usage(); err != nil || usage.Size == 0 || usage.IsLow() {
		t.Errorf("after a reboot: got %+v (%v), want an empty file system", usage, err)
	}
}
