//go:build linux

package volume

import "testing"

func TestHasRoom(t *testing.T) {
	for name, c := range map[string]struct {
		free, more int64
		want       bool
	}{
		"fits":                    {free: 500, more: 400, want: true},
		"leaves the minimum":      {free: 500, more: 420, want: true},
		"leaves too little":       {free: 500, more: 421, want: false},
		"exceeds the disk":        {free: 500, more: 501, want: false},
		"disk nearly full":        {free: 10, more: 1, want: false},
		"blocks reserved already": {free: 10, more: 0, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := hasRoom(1000, c.free, c.more); got != c.want {
				t.Errorf("got %t, want %t", got, c.want)
			}
		})
	}
}

func TestLargeDiskKeepsNoMoreFreeThanItNeeds(t *testing.T) {
	const disk, free = 4 << 40, 20 << 30

	if !hasRoom(disk, free, 12<<30) {
		t.Error("got no room for 12 GiB of 20 GiB, want only 8 GiB to stay free")
	}

	if hasRoom(disk, free, 13<<30) {
		t.Error("got room for 13 GiB of 20 GiB, want 8 GiB to stay free")
	}
}

func TestIsAlmostFull(t *testing.T) {
	const mi = 1 << 20

	for name, c := range map[string]struct {
		size, free uint64
		want       bool
	}{
		"tiny, with a few files": {size: mi, free: mi - 16384, want: false},
		"tiny and full":          {size: mi, free: 4096, want: true},
		"small, below 1 MiB":     {size: 32 * mi, free: mi - 1, want: true},
		"large, below 1 %":       {size: 1000 * mi, free: 9 * mi, want: true},
		"huge, above 64 MiB":     {size: 100_000 * mi, free: 65 * mi, want: false},
	} {
		t.Run(name, func(t *testing.T) {
			if got := IsAlmostFull(c.size, c.free); got != c.want {
				t.Errorf("got %t, want %t", got, c.want)
			}
		})
	}
}
