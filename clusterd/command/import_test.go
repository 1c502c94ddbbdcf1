package command

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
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

func TestImportKubernetesReadsStandardInput(t *testing.T) {
	var out, errOut strings.Builder

	in := strings.NewReader("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\nimmutable: true\n")
	code := Main([]string{"import", "kubernetes", "-", "--namespace", "shop"}, in, &out, &errOut)

	hasFinding := strings.Contains(errOut.String(), "stdin:4: immutable: left out")
	if code != 0 || !strings.Contains(out.String(), `namespace = "shop"`) || !hasFinding {
		t.Errorf("got exit code %d, output %q and errors %q, want a config in shop and a finding", code, &out, &errOut)
	}
}

func TestASignalEndsAnImportThatWaitsForItsInput(t *testing.T) {
	in, pipe := io.Pipe()
	defer pipe.Close()

	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	err := execute(ctx, cli.New(in, io.Discard, io.Discard), []string{"import", "kubernetes", "-"})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
