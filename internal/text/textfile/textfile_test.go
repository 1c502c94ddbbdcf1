package textfile

import (
	"strings"
	"testing"
)

func TestDecodeGivesTheCleanText(t *testing.T) {
	for name, test := range map[string]struct{ file, want string }{
		"empty":                  {"", ""},
		"UTF-8":                  {"é\nb", "é\nb"},
		"byte order mark":        {"\uFEFFé\nb", "é\nb"},
		"only a byte order mark": {"\uFEFF", ""},
		"CRLF":                   {"é\r\nb\r\n", "é\nb\n"},
		"two files":              {"\uFEFFa\r\n\uFEFFb\n\uFEFFc", "a\nb\nc"},
		"UTF-16 LE":              {"\xff\xfe\xe9\x00\r\x00\n\x00b\x00", "é\nb"},
		"UTF-16 BE":              {"\xfe\xff\x00\xe9\x00\r\x00\n\x00b", "é\nb"},
		"within a line":          {"a\r\uFEFF\uFFFD b ", "a\r\uFEFF\uFFFD b "},
	} {
		if got, err := Decode([]byte(test.file)); got != test.want || err != nil {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, test.want)
		}
	}
}

func TestDecodeNamesWhatIsNotText(t *testing.T) {
	for name, test := range map[string]struct{ file, want string }{
		"Windows-1252":          {"a\r\nCaf\xe9", "line 2 is in an unsupported encoding"},
		"after a mark":          {"\uFEFFCaf\xe9", "line 1 is in an unsupported encoding"},
		"truncated UTF-16":      {"\xff\xfea\x00\n\x00b", "line 2 is in an unsupported encoding"},
		"UTF-16 without a mark": {"a\x00b\x00", "line 1 has a NUL byte"},
		"UTF-16 after UTF-8":    {"a\nb\x00", "line 2 has a NUL byte"},
		"UTF-32":                {"\xff\xfe\x00\x00a\x00\x00\x00", "line 1 has a NUL byte"},
	} {
		if _, err := Decode([]byte(test.file)); err == nil || !strings.HasPrefix(err.Error(), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}

func TestDecodeValueLeavesOutWhatSurroundsIt(t *testing.T) {
	for _, file := range []string{"a b", "\uFEFFa b\r\n", "\n a b \n\n", "\xff\xfea\x00 \x00b\x00\r\x00\n\x00"} {
		if got, err := DecodeValue(file); got != "a b" || err != nil {
			t.Errorf("%q: got %q, %v, want \"a b\"", file, got, err)
		}
	}
}

func TestNormalizeKeepsOtherBytes(t *testing.T) {
	if got, want := Normalize([]byte("\uFEFF# Caf\xe9\r\n")), "# Caf\xe9\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
