// Package textfile reads the text that clusterd itself interprets, such as settings, tokens, certificates and the
// files of an import. Values for apps do not pass through it: they stay verbatim.
package textfile

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// lineBreaks turns CRLF into LF. It also drops a byte order mark at the start of a line, which is where `cat` leaves
// that of a second file.
var lineBreaks = strings.NewReplacer("\r\n\uFEFF", "\n", "\n\uFEFF", "\n", "\r\n", "\n")

// Decode returns the text of a file as UTF-8, with LF between its lines and without a byte order mark. The file is in
// UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it. No other encoding is guessed.
//
// An error names the line, but never quotes it, because the file may hold secrets. Callers add the name of the file.
func Decode(data []byte) (string, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return "", err
	}

	if at := bytes.IndexByte(text, 0); at >= 0 {
		return "", fmt.Errorf(
			"line %d has a NUL byte, like a binary file or UTF-16 without a byte order mark: save the file as UTF-8",
			countLines(text[:at]))
	}

	// This finds invalid UTF-8, and the U+FFFD that stands for invalid UTF-16. Valid UTF-8 may have that character.
	if at := bytes.IndexRune(text, utf8.RuneError); at >= 0 && !utf8.Valid(data) {
		return "", fmt.Errorf(
			"line %d is in an unsupported encoding, such as Windows-1252: save the file as UTF-8",
			countLines(text[:at]))
	}

	return lineBreaks.Replace(string(text)), nil
}

func countLines(text []byte) int { return bytes.Count(text, []byte("\n")) + 1 }
