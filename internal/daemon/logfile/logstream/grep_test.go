package logstream

import (
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestGrepSearchesAllLines(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")
	log := "2026-01-02T03:04:01.000000000Z stdout F Order 4711 (new)\n" +
		"2026-01-02T03:04:02.000000000Z stdout F order \x1b[1;31m4711\x1b[0m\n" +
		strings.Repeat("2026-01-02T03:04:03.000000000Z stdout F GET /\n", 1200)

	if err := os.WriteFile(path, []byte(log), 0o600); err != nil {
		t.Fatal(err)
	}

	const first, second = "Order 4711 (new)\n", "order \x1b[1;31m4711\x1b[0m\n"

	for query, want := range map[string]string{
		"grep=ORDER+4711":        first + second,
		"grep=order+4711&tail=5": first + second,
		"grep=order+4711&tail=1": second,
		"grep=order+4711&tail=0": "",
		"grep=(new":              first,
		"grep=31m":               "",

		"grep=4711&tail=1&until=2026-01-02T03:04:01Z": first,
	} {
		params, err := url.ParseQuery(query)
		if err != nil {
			t.Fatal(err)
		}

		options, err := ParseOptions(params)
		if err != nil {
			t.Fatal(err)
		}

		w := httptest.NewRecorder()
		if err := NewWriter(w, false).Copy(t.Context(), path, options.Query); err != nil || w.Body.String() != want {
			t.Errorf("%s: got %q (%v), want %q", query, w.Body, err, want)
		}
	}
}
