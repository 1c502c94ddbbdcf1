// Package textfile reads the text that clusterd itself interprets, such as settings, tokens, certificates and the
// files of an import. Values for apps do not pass through it: they stay verbatim.
//
// A text is in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it. No other encoding is guessed.
// Errors name the line, but never quote it, because it may hold a secret. Callers add the name of the file.
package textfile

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// lineBreaks turns CRLF into LF. It also drops a byte order mark at the start of a line, which is where `cat` leaves
// that of a second file.
var lineBreaks = strings.NewReplacer("\r\n\uFEFF", "\n", "\n\uFEFF", "\n", "\r\n", "\n")

// Decode returns the text of a file as UTF-8, with LF between its lines and without a byte order mark.
func Decode(data []byte) (string, error) {
	if err := Check(data); err != nil {
		return "", err
	}

	return Normalize(data), nil
}

// DecodeValue returns a single value that may come from a file, such as a token or a URL, as UTF-8. It leaves out a
// byte order mark and the white space around the value.
func DecodeValue(value string) (string, error) {
	if err := Check([]byte(value)); err != nil {
		return "", err
	}

	return string(bytes.TrimSpace(transcode([]byte(value)))), nil
}

// Normalize is like Decode, but keeps bytes that are not UTF-8. It is for formats in which those can be valid, such
// as in a comment or a password. If the parser then fails, Check may have the cause.
func Normalize(data []byte) string { return lineBreaks.Replace(string(transcode(data))) }

// Check returns an error if data is not a text.
func Check(data []byte) error {
	text := transcode(data)

	if at := bytes.IndexByte(text, 0); at >= 0 {
		return fmt.Errorf(
			"line %d has a NUL byte, like a binary file or UTF-16 without a byte order mark: save the file as UTF-8",
			countLines(text[:at]))
	}

	// This finds invalid UTF-8, and the U+FFFD that stands for invalid UTF-16. Valid UTF-8 may have that character.
	if at := bytes.IndexRune(text, utf8.RuneError); at >= 0 && !utf8.Valid(data) {
		return fmt.Errorf("line %d is in an unsupported encoding, such as Windows-1252: save the file as UTF-8",
			countLines(text[:at]))
	}

	return nil
}

// NewReader returns a stream as UTF-8 without a byte order mark. It keeps CRLF, and checks nothing.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

func transcode(data []byte) []byte {
	text, _ := io.ReadAll(NewReader(bytes.NewReader(data))) // invalid UTF-16 gives U+FFFD, and no error
	return text
}

func countLines(text []byte) int { return bytes.Count(text, []byte("\n")) + 1 }
