package spool

import (
	"bytes"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func newTestStore(config Config) *Store {
	config.ReadDisk = testkit.ReadEmptyDisk
	return NewStore(config)
}

var everything = Owner{NamespaceShare: 100, ClientShare: 100}

func newData(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)

	return data
}

// fill returns a buffer that has read as much of 4 MiB as it could.
func fill(t *testing.T, s *Store, owner Owner) (b *Buffer, size int64, err error) {
	b = s.NewBuffer(bytes.NewReader(make([]byte, 4<<20)), -1, owner)
	err = b.Fill(t.Context(), math.MaxInt64)
	size, _ = b.Size()

	return b, size, err
}

// TestReadersGetTheSource fills, records and reopens a buffer in any order, with any bounds.
func TestReadersGetTheSource(t *testing.T) {
	dir := t.TempDir()
	all := newData(3 * maxTail)
	edges := []int{0, 1, firstTail - 1, firstTail, firstTail + 1, maxTail, maxTail + 1, 2 * maxTail, len(all)}
	sizes := rapid.OneOf(rapid.SampledFrom(edges), rapid.IntRange(0, len(all)))

	rapid.Check(t, func(t *rapid.T) {
		config := Config{Memory: int64(sizes.Draw(t, "memory")), Disk: int64(sizes.Draw(t, "disk")), Files: 9, Dir: dir}
		store := newTestStore(config)
		data := all[:sizes.Draw(t, "size")]
		length := rapid.SampledFrom([]int64{-1, int64(len(data))}).Draw(t, "length")
		b := store.NewBuffer(iotest.HalfReader(bytes.NewReader(data)), length, everything)

		var last io.Reader
		var offset int

		for range 3 {
			b.Record(int64(sizes.Draw(t, "record")))

			if err := b.Fill(t.Context(), int64(sizes.Draw(t, "fill"))-1); err != nil && !errors.Is(err, ErrFull) {
				t.Fatal(err)
			}

			if r, err := b.Open(); err == nil {
				last = r
				offset = 0
			}

			want := data[offset:min(len(data), offset+sizes.Draw(t, "read"))]
			got := make([]byte, len(want))

			if _, err := io.ReadFull(last, got); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%d bytes at %d differ (%v)", len(want), offset, err)
			}

			offset += len(want)
		}

		if rest, err := io.ReadAll(last); err != nil || !bytes.Equal(rest, data[offset:]) {
			t.Fatalf("the rest from %d differs (%v)", offset, err)
		}

		b.Close()

		if !store.memory.TryAcquire(config.Memory) {
			t.Fatal("memory was not returned")
		}
	})
}

func TestOwnersGetAShareOfTheDisk(t *testing.T) {
	dir := t.TempDir()
	store := newTestStore(Config{Disk: 4 << 20, Files: 16, Dir: dir})
	newOwner := func(namespace string, client byte) Owner {
		return Owner{
			Namespace:      namespace,
			NamespaceShare: 75,
			Client:         netip.AddrFrom4([4]byte{client}),
			ClientShare:    50,
		}
	}

	var buffers []*Buffer

	for _, step := range []struct {
		owner Owner
		want  int64
		cause string
	}{
		{owner: newOwner("shop", 1), want: 2 << 20, cause: "client"},
		{owner: newOwner("shop", 2), want: 1 << 20, cause: "namespace"},
		{owner: newOwner("shop", 3), want: 0, cause: "namespace"},
		{owner: newOwner("blog", 3), want: 512 << 10, cause: "client"},
	} {
		b, size, err := fill(t, store, step.owner)
		buffers = append(buffers, b)

		if size != step.want+firstTail || !errors.Is(err, ErrFull) || !strings.Contains(err.Error(), step.cause) {
			t.Errorf("%v: got %d bytes and %v, want %d on disk and the share of the %s",
				step.owner, size, err, step.want, step.cause)
		}
	}

	if names, err := os.ReadDir(dir); err != nil || len(names) > 0 {
		t.Errorf("got the files %v (%v), want none with a name", names, err)
	}

	for _, b := range buffers {
		b.Close()
	}

	b, _, err := fill(t, store, everything)
	if err != nil {
		t.Errorf("the disk was not returned: %v", err)
	}

	b.Close()
}

func TestMemoryAndFilesAreBounded(t *testing.T) {
	const buffers = 100

	store := newTestStore(Config{Memory: 1 << 20, Disk: 1 << 30, Files: 2, Dir: t.TempDir()})

	var memory, files int

	for range buffers {
		b, _, _ := fill(t, store, everything)
		defer b.Close()

		memory += cap(b.tail)

		if b.file.handle != nil {
			files++
		}
	}

	if want := 1<<20 + buffers*firstTail; memory > want || files != 2 {
		t.Errorf("got %d bytes of memory and %d files, want at most %d and 2", memory, files, want)
	}
}

// TestNewReaderGetsTheResultOfAPendingRead is a stream that is sent again while its client is silent.
func TestNewReaderGetsTheResultOfAPendingRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source, client := io.Pipe()
		b := newTestStore(Config{}).NewBuffer(source, -1, everything)
		defer b.Close()

		b.Record(1)

		first, _ := b.Open()
		go func() { _, _ = io.ReadAll(first) }()
		synctest.Wait()

		second, err := b.Open()
		if err != nil {
			t.Fatal(err)
		}

		go func() {
			_, _ = io.WriteString(client, "one ")
			_, _ = io.WriteString(client, "two")
			client.Close()
		}()

		if got, err := io.ReadAll(second); string(got) != "one two" || err != nil {
			t.Errorf("got %q (%v), want one two", got, err)
		}

		if _, err := b.Open(); err == nil {
			t.Error("a body that was not recorded to its end was opened again")
		}
	})
}
