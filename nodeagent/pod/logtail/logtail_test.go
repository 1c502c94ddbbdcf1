package logtail

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
)

const secret = "correct-horse-battery-staple"

// writeLog returns the path of a log in which a program has printed output.
func writeLog(t *testing.T, output string) string {
	t.Helper()

	var records strings.Builder

	for line := range strings.Lines(output) {
		parts := slices.Collect(slices.Chunk([]byte(strings.TrimSuffix(line, "\n")), logfile.MaxLine))
		for len(parts) > 1 {
			fmt.Fprintf(&records, "2026-01-01T12:00:00Z stderr P %s\n", parts[0])
			parts = parts[1:]
		}

		fmt.Fprintf(&records, "2026-01-01T12:00:00Z stderr F %s\n", slices.Concat(parts...))
	}

	path := filepath.Join(t.TempDir(), "0.log")
	if err := os.WriteFile(path, []byte(records.String()), 0o600); err != nil {
		t.Fatal(err)
	}

	return path
}

func redact(lines []string) []string {
	for i, line := range lines {
		lines[i] = strings.ReplaceAll(line, secret, "(secret)")
	}

	return lines
}

// readTail returns the tail of a log in which a program has printed output, without the secret.
func readTail(t *testing.T, output string) []string {
	t.Helper()

	return Read(writeLog(t, output), []string{"", "/", "/healthz"}, redact)
}

// readOutput returns what a real program has printed.
func readOutput(t *testing.T, name string) string {
	t.Helper()

	output, err := os.ReadFile(filepath.Join("testdata", name+".txt"))
	if err != nil {
		t.Fatal(err)
	}

	return string(output)
}

func TestTailHasTheError(t *testing.T) {
	repeat := strings.Repeat
	npm := repeat("npm error Lifecycle script `start` failed\n", 12)
	goroutine := "\ngoroutine 9 [select]:\nnet/http.(*conn).serve(0xc000, {0x1, 0x2})\n\t/go/server.go:20 +0x1d\n"

	for name, c := range map[string]struct {
		output string
		want   []string
	}{
		"Node.js":           {readOutput(t, "node"), []string{"\nError: connect ECONNREFUSED 10.0.0.7:5432"}},
		"Node.js below npm": {readOutput(t, "node-module") + npm, []string{"module 'expres'", "npm error"}},
		"Node.js with a cause": {
			"TypeError: fetch failed\n" + repeat("    at f (a.js:1:2)\n", 9) + "  [cause]: Error: ENOTFOUND api\n" +
				repeat("      at g (node:dns:1:2)\n", 9) + repeat("    detail: undefined,\n", 17) + "  }\n}\n",
			[]string{"fetch failed", "ENOTFOUND api"},
		},
		"Python": {readOutput(t, "python"), []string{"KeyError: 'DATABASE_URL'", "cannot load the settings"}},
		"Python below a master": {
			readOutput(t, "python") + repeat("[ERROR] Worker failed to boot.\n", 12),
			[]string{"RuntimeError: cannot load the settings"},
		},
		"Java": {readOutput(t, "java"), []string{"bean with name", "initialize pool", "Connection refused"}},
		"Go":   {readOutput(t, "go"), []string{"panic: assignment to entry in nil map", "m.go:4"}},
		"Go with many goroutines": {
			readOutput(t, "go") + repeat(goroutine, 2000) + repeat("r10    0x7f12\n", 20),
			[]string{"panic: assignment to entry in nil map"},
		},
		"Ruby": {
			"/app/db.rb:3:in 'open': Connection refused (Errno::ECONNREFUSED)\n" +
				repeat("\tfrom /app/db.rb:9:in 'Kernel#load'\n", 40),
			[]string{"Connection refused"},
		},
		"Rails": {
			"! Unable to load application: key not found: \"HOST\"\n" + repeat("/app/env.rb:9:in `load'\n", 40),
			[]string{"key not found"},
		},
		"PHP": {
			"PHP Fatal error:  Uncaught PDOException: SQLSTATE[HY000] [2002] in /app/db.php:3\nStack trace:\n" +
				repeat("#1 /app/index.php(7): connect()\n", 30) + "  thrown in /app/db.php on line 3\n",
			[]string{"SQLSTATE[HY000]"},
		},
		"indented reasons": {
			"Error: cannot start\n\nCaused by:\n    0: open the pool\n    1: to db:5432\n    2: Connection refused\n",
			[]string{"open the pool", "Connection refused"},
		},
		"usage": {"Error: unknown flag: --prot\n" + repeat("  --flag string   a flag\n", 20), []string{"--prot"}},
		"progress bar": {
			repeat("\rDownloading:  50%", 5000) + " failed: checksum mismatch\r\x1b[K\r\n",
			[]string{"\nDownloading:  50% failed: checksum mismatch"},
		},
		"long JSON": {
			`{"level":"fatal","request":"` + repeat("x", 3<<20) + `","error":"no such table"}` + "\n",
			[]string{`{"level":"fatal"`, `"error":"no such table"}`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := readTail(t, repeat("listening\n", 15)+c.output)
			text := strings.Join(got, "\n")
			t.Log(text)

			if len(got) > maxLines || len(text) > 2000 {
				t.Errorf("got %d lines with %d bytes, want a short tail", len(got), len(text))
			}

			for _, want := range c.want {
				if !strings.Contains(text, want) {
					t.Errorf("got\n%s\nwant %q in it", text, want)
				}
			}
		})
	}
}

func TestPlainLogEndsWithItsLastLines(t *testing.T) {
	var lines []string
	for i := range 500 {
		lines = append(lines, fmt.Sprint("  request ", i))
	}

	lines[400] = "error long ago"

	if got, want := readTail(t, strings.Join(lines, "\n")), lines[490:]; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNoCutLeavesAPartOfASecret(t *testing.T) {
	pad := func(n int) string { return strings.Repeat("x", n) }

	for name, line := range map[string]string{
		"end of the head":       pad(maxWidth/2-10) + secret + pad(maxWidth),
		"beginning of the tail": pad(maxWidth) + secret + pad(maxWidth/2-10),
		"between two records":   pad(logfile.MaxLine-10) + secret,
		"between two megabytes": pad(2<<20-10) + secret,
	} {
		got := strings.Join(readTail(t, line), "\n")
		if !strings.Contains(got, "(secret)") || strings.Contains(got, "correct") || strings.Contains(got, "staple") {
			t.Errorf("%s: got %q, want it without any part of the secret", name, got)
		}
	}
}

func TestRepetitionsAndOwnChecksBuryNothing(t *testing.T) {
	output := "listening\nERROR Exception on /healthz [GET]\n"
	for i := range 200 {
		output += fmt.Sprintf("12:00:%02d waiting for the queue\n10.0.0.%d \"GET /healthz HTTP/1.1\" 503\n", i%60, i)
	}

	want := []string{
		"listening",
		"ERROR Exception on /healthz [GET]",
		"12:00:19 waiting for the queue (200 times)",
		`10.0.0.199 "GET /healthz HTTP/1.1" 503 (200 times)`,
	}
	if got := readTail(t, output); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOwnChecksAreDroppedFirst(t *testing.T) {
	var want []string
	for i := range maxLines {
		want = append(want, fmt.Sprintf(`"GET / HTTP/1.1" 500 %d`, i))
	}

	checks := "\nGET / 200 clusterd-health\nGET / 200 Mozilla/5.0 (compatible; clusterd front page check)"

	if got := readTail(t, strings.Join(want, "\n")+checks); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
