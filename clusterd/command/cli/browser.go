package cli

import (
	"os"
	"os/exec"
	"runtime"
)

// HasDisplay reports whether the user can probably see a browser on this machine.
func HasDisplay() bool {
	if runtime.GOOS == "darwin" || runtime.GOOS == "windows" {
		return os.Getenv("SSH_CONNECTION") == ""
	}

	return os.Getenv("DISPLAY") != "" || os.Getenv("WAYLAND_DISPLAY") != ""
}

// StartBrowser opens a link with the program of the desktop. If that program becomes the browser, it keeps
// running after this program has ended.
func StartBrowser(link string) error {
	program := []string{"xdg-open"}
	switch runtime.GOOS {
	case "darwin":
		program = []string{"open"}
	case "windows":
		program = []string{"rundll32", "url.dll,FileProtocolHandler"}
	}

	cmd := exec.Command(program[0], append(program[1:], link)...)
	ignoreInterrupts(cmd)

	if err := cmd.Start(); err != nil {
		return err
	}

	go func() { _ = cmd.Wait() }() // avoids a zombie while this process runs

	return nil
}
