//go:build linux

package volume

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// newImage returns an image of 8 KiB that has only the superblock of the volume with an ID.
func newImage(uid string) []byte {
	const blocks, blocksPerGroup, magic, name = 0x4, 0x20, 0x38, 0x78 // offsets, as in parseSuperblock

	image := make([]byte, 8<<10)
	super := image[superblockOffset:]

	binary.LittleEndian.PutUint32(super[blocks:], 8)
	binary.LittleEndian.PutUint32(super[blocksPerGroup:], 8192)
	binary.LittleEndian.PutUint16(super[magic:], ext4Magic)
	copy(super[name:], fileSystemName(uid))

	return image
}

// newStoreWith returns a store that has an image under the ID "db".
func newStoreWith(t *testing.T, image []byte) *Store {
	s := &Store{cfg: Config{DataDir: t.TempDir(), RunDir: t.TempDir()}}
	if err := atomicfile.WriteVolatile(s.image("db"), image); err != nil {
		t.Fatal(err)
	}

	return s
}

func TestUsedDataIsNeverCreatedAgain(t *testing.T) {
	label := Label{Namespace: "shop", Name: "db", IsNew: true}

	for name, create := range map[string]func(s *Store) error{
		"empty":         func(s *Store) error { return s.Create("db", label, 1) },
		"from a backup": func(s *Store) error { return s.CreateFrom("db", label, 1, nil) },
	} {
		image := newImage("db")
		s := newStoreWith(t, image)

		if err := create(s); !errors.Is(err, fs.ErrExist) {
			t.Errorf("%s: got the error %v, want %v", name, err, fs.ErrExist)
		}

		if got, err := os.ReadFile(s.image("db")); !bytes.Equal(got, image) {
			t.Errorf("%s: got %d other bytes (error %v), want the previous image", name, len(got), err)
		}

		if s.readLabel("db").IsNew {
			t.Errorf("%s: got data that is marked as new, want the previous label", name)
		}
	}
}

func TestWrongImageIsNotMounted(t *testing.T) {
	for want, image := range map[string][]byte{
		"has the data of another volume": newImage("logs"),
		"is truncated":                   newImage("db")[:4<<10],
	} {
		_, err := newStoreWith(t, image).mountVolume(t.TempDir(), "db")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want one with %q", err, want)
		}
	}
}
