package terminal

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

var filterCases = map[string]struct{ in, want string }{
	"text":                {"grün\t世界\nb\r\n", "grün\t世界\nb\r\n"},
	"colours":             {"\x1b[01;31ma\x1b[38;5;8mb\x1b[0m\n", "\x1b[01;31ma\x1b[38;5;8mb\x1b[0m\n"},
	"colour left on":      {"\x1b[30;40ma\nb\x1b[48;2;0;0;0m", "\x1b[30;40ma\x1b[0m\nb\x1b[48;2;0;0;0m\x1b[0m"},
	"concealed":           {"\x1b[1;8ma\x1b[08mb\x1b[11mc", "abc"},
	"cursor":              {"a\x1b[2A\x1b[K\x1b[?1049hb", "ab"},
	"request for a reply": {"\x1b[6n\x1b[21t\x1bP$qm\x1b\\\x05", "·P$qm·\\·"},
	"keyboard mode":       {"\x1b[>4;2m", ""},
	"clipboard":           {"\x1b]52;c;aWQK\x07", "·]52;c;aWQK·"},
	"hyperlink":           {"\x1b]8;;http://a.test\x1b\\b", "·]8;;http://a.test·\\b"},
	"C1 controls":         {"\u009b2J\u009d0;a\u009c\x9b2J", "·2J·0;a·\ufffd2J"},
	"overwritten prefix":  {"[a] \r[b] x\b\r\x1b[m\n", "[a] ·[b] x··\x1b[m\x1b[0m\n"},
	"reversed text":       {"a\u202eb", "a·b"},
	"nested sequence":     {"\x1b\x1b[K[2J", "·[2J"},
	"unfinished":          {"a\x1b[3", "a·[3"},
	"endless":             {"\x1b[" + strings.Repeat("1", 99) + "m", "·[" + strings.Repeat("1", 99) + "m"},
}

// filter returns what a terminal gets if in is written in parts of a size.
func filter(t *testing.T, in string, size int) string {
	t.Helper()

	var out strings.Builder

	f := NewFilter(&out)
	for part := range slices.Chunk([]byte(in), size) {
		if n, err := f.Write(part); n != len(part) || err != nil {
			t.Fatalf("Write returned %d, %v; want %d", n, err, len(part))
		}
	}

	if err := f.Flush(); err != nil {
		t.Fatal(err)
	}

	return out.String()
}

func TestFilterKeepsOnlyTextAndColours(t *testing.T) {
	for name, c := range filterCases {
		t.Run(name, func(t *testing.T) {
			for size := 1; size <= len(c.in); size++ {
				if got := filter(t, c.in, size); got != c.want {
					t.Fatalf("in writes of %d bytes: got %q, want %q", size, got, c.want)
				}
			}
		})
	}
}

// FuzzFilter checks that only colours and line ends remain, and that the size of writes does not matter.
func FuzzFilter(f *testing.F) {
	for _, c := range filterCases {
		f.Add(c.in, uint8(0))
	}

	allowed := regexp.MustCompile(`\x1b\[[0-9;:]*m|\r\n`)

	f.Fuzz(func(t *testing.T, in string, size uint8) {
		got := filter(t, in, int(size)+1)
		if want := filter(t, in, len(in)+1); got != want {
			t.Errorf("got %q in parts, and %q at once", got, want)
		}

		if text := allowed.ReplaceAllString(got, ""); Escape(text) != text {
			t.Errorf("got %q, want no control characters", got)
		}
	})
}
