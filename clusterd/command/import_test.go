package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestImportComposeSeparatesConfigurationFromFindings(t *testing.T) {
	for name, test := range map[string]struct {
		input, wantOut, wantErr string
		wantCode                int
	}{
		"valid":   {"tty: true", `"web.example.com"`, "compose.yaml:4: services.web.tty: left out", 0},
		"invalid": {"ttty: true", "", "compose.yaml:4: services.web.ttty: Compose has no such key", 1},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "compose.yaml")
			if err := os.WriteFile(
				file,
				[]byte("services:\n  web:\n    image: web\n    "+test.input),
				0o600,
			); err != nil {
				t.Fatal(err)
			}

			var out, errOut strings.Builder

			args := []string{"import", "compose", file, "--route", "web:80=web.example.com"}
			code := Main(args, strings.NewReader(""), &out, &errOut)

			hasOutput := strings.Contains(out.String(), test.wantOut) && (out.Len() == 0) == (test.wantOut == "")
			if code != test.wantCode || !hasOutput || !strings.Contains(errOut.String(), test.wantErr) {
				t.Errorf("got exit code %d, output %q and errors %q, want %+v", code, &out, &errOut, test)
			}
		})
	}
}
