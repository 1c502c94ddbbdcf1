package keys

import (
	"bytes"
	"encoding/json"
	"testing"
)

// wrapAfterRequest encrypts a root key as a server does that gets the passphrase as JSON. It saves the iterations.
func wrapAfterRequest(t *testing.T, passphrase string, root []byte) Wrapped {
	t.Helper()

	request, err := json.Marshal(passphrase)
	if err != nil {
		t.Fatal(err)
	}

	if err := json.Unmarshal(request, &passphrase); err != nil {
		t.Fatal(err)
	}

	w := Wrapped{Salt: random(), Iterations: 1}
	w.Sealed = encrypt(w.deriveKey(passphrase), root, wrappedFor)

	return w
}

func TestPassphraseFileOpensWhatItHasSaved(t *testing.T) {
	for name, file := range map[string]string{
		"no line break":                  "correct horse",
		"final line break":               "correct horse\n",
		"CRLF and a second line":         "correct horse\r\nthe safe has a copy\r\n",
		"byte order mark":                "\uFEFFcorrect horse\r\n",
		"Windows-1252":                   "Kennw\xf6rter\r\n",
		"UTF-16":                         "\xff\xfep\x00w\x00\r\x00\n\x00",
		"random bytes":                   "\x9c\x41\xe2\x07\x5b\xf1\x33\xa8\xe2\x82\xdd\x24",
		"random bytes with a line break": "A\n\xe2\x07\x5b\xf1",
	} {
		t.Run(name, func(t *testing.T) {
			root := random()

			for cli, sent := range map[string]string{"this": ParsePassphrase(file), "an earlier": cutFirstLine(file)} {
				if got, err := wrapAfterRequest(t, sent, root).Unwrap(file); !bytes.Equal(got, root) {
					t.Errorf("saved by %s version: got %v, want the root key", cli, err)
				}
			}
		})
	}
}

func TestOtherPassphraseFile(t *testing.T) {
	for name, c := range map[string]struct {
		saved, given string
		opens        bool
	}{
		"typed without the byte order mark": {"\uFEFFhorse\r\n", "horse\n", true},
		"typed with a byte order mark":      {"horse", "\uFEFFhorse\r\n", true},
		"typed after UTF-16":                {"\xff\xfep\x00w\x00\r\x00\n\x00", "pw\n", true},
		"Windows-1252 without the CRLF":     {"w\xf6rter\r\n", "w\xf6rter", true},
		"another text":                      {"horse\n", "house\n", false},
		"another byte that is not UTF-8":    {"w\xf6rter", "w\xe4rter", false},
		"only the start of random bytes":    {"A\n\xe2\x07", "A\n", false},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := wrapAfterRequest(t, ParsePassphrase(c.saved), random()).Unwrap(c.given)
			if (err == nil) != c.opens {
				t.Errorf("got %v, want that it opens: %t", err, c.opens)
			}
		})
	}
}

func TestEarlierFormsOfPassphraseStillOpen(t *testing.T) {
	const utf16 = "\xff\xfep\x00w\x00"

	for sent, file := range map[string]string{"\uFEFFhorse": "horse\n", hashFile(utf16): utf16} {
		if _, err := wrapAfterRequest(t, sent, random()).Unwrap(file); err != nil {
			t.Errorf("%q: got %v, want the root key", file, err)
		}
	}
}

func TestBlankFirstLineIsNoPassphrase(t *testing.T) {
	for _, file := range []string{"", " \nhorse", "\uFEFF", "\uFEFF \r\n"} {
		if got := ParsePassphrase(file); got != "" {
			t.Errorf("%q: got %q, want no passphrase", file, got)
		}
	}
}
