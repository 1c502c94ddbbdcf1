package keys

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// ParsePassphrase returns the passphrase for Wrap from the content of a passphrase file: the first line of a text, and
// otherwise the SHA-256 of all of it. White space around either is left out.
//
// The result is always text, because JSON would replace other bytes on the way to the server. The first line of random
// bytes would not do: it may end after one byte.
func ParsePassphrase(file string) string {
	text, err := textfile.Decode([]byte(file))
	if err != nil {
		return hashFile(file)
	}

	return cutFirstLine(text)
}

// listPassphrases returns each passphrase with which a snapshot may have been saved from this file.
func listPassphrases(file string) []string {
	current := ParsePassphrase(file)
	all := []string{current}

	// Earlier versions of the CLI did not decode the file. They sent its first line, with a byte order mark and with
	// U+FFFD for each byte that is not UTF-8, or the hash of UTF-16. Nobody sees the mark, so a passphrase that is typed
	// again may have lost it.
	for _, earlier := range []string{string([]rune(cutFirstLine(file))), "\uFEFF" + current, hashFile(file)} {
		if !slices.Contains(all, earlier) {
			all = append(all, earlier)
		}
	}

	return all
}

func hashFile(file string) string {
	sum := sha256.Sum256([]byte(strings.TrimSpace(file)))
	return hex.EncodeToString(sum[:])
}

func cutFirstLine(file string) string {
	line, _, _ := strings.Cut(file, "\n")
	return strings.TrimSpace(line)
}
