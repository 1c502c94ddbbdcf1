package keys

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"unicode/utf8"
)

// byteOrderMark is what editors on Windows may write before a text.
const byteOrderMark = "\uFEFF"

// ParsePassphrase returns the passphrase for Wrap from the content of a passphrase file: the first line of a text in
// UTF-8, and otherwise the SHA-256 of all of it. White space around either is left out.
//
// The result is always text, because JSON would replace other bytes on the way to the server. The first line of random
// bytes would not do: it may end after one byte.
func ParsePassphrase(file string) string {
	if !utf8.ValidString(file) {
		sum := sha256.Sum256([]byte(strings.TrimSpace(file)))
		return hex.EncodeToString(sum[:])
	}

	line := cutFirstLine(file)
	if line == byteOrderMark {
		return ""
	}

	// A byte order mark stays, so that earlier versions restore the snapshot with the same file.
	return line
}

// listPassphrases returns each passphrase with which a snapshot may have been saved from this file.
func listPassphrases(file string) []string {
	// Earlier versions of the CLI send the first line of any file, with U+FFFD for each byte that is not UTF-8.
	line := string([]rune(cutFirstLine(file)))

	// Nobody sees a byte order mark, so a passphrase that is typed again may have lost or gained one.
	typed := strings.TrimPrefix(line, byteOrderMark)

	var all []string

	for _, passphrase := range []string{ParsePassphrase(file), line, typed, byteOrderMark + typed} {
		if !slices.Contains(all, passphrase) {
			all = append(all, passphrase)
		}
	}

	return all
}

func cutFirstLine(file string) string {
	line, _, _ := strings.Cut(file, "\n")
	return strings.TrimSpace(line)
}
