package logfile

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func readLines(t *testing.T, path string, q Query) (lines []string) {
	t.Helper()

	for line, err := range ReadLines(t.Context(), path, q) {
		if err != nil {
			t.Fatal(err)
		}

		lines = append(lines, line.Text)
	}

	return lines
}

// TestLinesStayWhole writes long lines whose parts alternate with those of the other stream, and that cross
// files. Tail and Since must select whole lines.
func TestLinesStayWhole(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")

	rapid.Check(t, func(rt *rapid.T) {
		var (
			files [2][]byte
			lines []string
			ends  []time.Time
		)

		unfinished := map[string]string{}
		count := rapid.IntRange(0, 25).Draw(rt, "records")
		rotation := rapid.IntRange(0, count).Draw(rt, "rotation")

		for i := range count + 2 {
			stream := []string{Stdout, Stderr}[i%2]
			tag := tagFull

			if i < count { // the last two records end the lines
				stream = rapid.SampledFrom([]string{Stdout, Stderr}).Draw(rt, "stream")
				tag = rapid.SampledFrom([]recordTag{tagFull, tagPartial}).Draw(rt, "tag")
			}

			file := &files[0]
			if i < rotation {
				file = &files[1]
			}

			at := time.Unix(int64(i), 0)
			text := strconv.Itoa(i) + strings.Repeat("x", rapid.IntRange(0, MaxLine-2).Draw(rt, "length"))
			*file = appendRecord(*file, at, stream, tag, []byte(text))
			unfinished[stream] += text

			if tag == tagFull {
				lines = append(lines, unfinished[stream])
				ends = append(ends, at)
				delete(unfinished, stream)
			}
		}

		for n, records := range files {
			if err := os.WriteFile(rotatedPath(path, n), records, 0o600); err != nil {
				rt.Fatal(err)
			}
		}

		tail := rapid.IntRange(1, len(lines)+1).Draw(rt, "tail")
		first := max(0, len(lines)-tail)

		for _, q := range []Query{{Tail: tail}, {Since: ends[first]}} {
			if got := readLines(t, path, q); !slices.Equal(got, lines[first:]) {
				rt.Fatalf("%+v: got %.6q, want the whole lines %.6q", q, got, lines[first:])
			}
		}
	})
}

func TestLogContinuesAfterDamagedRecord(t *testing.T) {
	path := filepath.Join(t.TempDir(), "daemon.log")

	records := appendRecord(nil, time.Now(), Stderr, tagFull, []byte("before"))
	records = append(records, "\x00\x00\x00\x00\n"...)
	records = appendRecord(records, time.Now(), Stderr, tagFull, []byte("after"))

	if err := os.WriteFile(path, records, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, q := range []Query{{}, {Tail: 2}} {
		if got, want := readLines(t, path, q), []string{"before", "after"}; !slices.Equal(got, want) {
			t.Errorf("%+v: got %q, want %q", q, got, want)
		}
	}
}
