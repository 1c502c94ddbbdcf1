package notice

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestLineDoesNotDisturbTheOutput(t *testing.T) {
	// run returns when the process has ended, which stands for Terraform.
	run := func(out io.Writer, flag string) {
		// Without the subshell, the standard output of the process itself would be its standard error for a moment.
		cmd := exec.Command("sh", "-c", "(echo >&2); read line; echo done", flag)
		cmd.Stdout = out
		in, _ := cmd.StdinPipe()
		started, _ := cmd.StderrPipe()

		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		_, _ = started.Read(make([]byte, 1))

		printAs(cmd.Process.Pid, "the front page was checked")
		in.Close()

		_ = cmd.Wait()
	}

	for flag, want := range map[string]string{
		"-no-color":      "the front page was checked\ndone\n",
		"-json-into=log": "the front page was checked\ndone\n",
		"-json":          "done\n",
	} {
		var piped strings.Builder
		if run(&piped, flag); piped.String() != want {
			t.Errorf("with %s, got %q, want %q", flag, &piped, want)
		}
	}

	file, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	run(file, "-no-color")

	if got, _ := os.ReadFile(file.Name()); string(got) != "done\n" {
		t.Errorf("got the file %q, want only the output of its process", got)
	}
}
