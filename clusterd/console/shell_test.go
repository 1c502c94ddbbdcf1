//go:build !short

package console_test

import (
	"context"
	"net"
	"net/url"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

// echoShell is a program that writes back what it reads, and ends with q. The pod "gone" does not
// exist, and the pod "distroless" has no shell.
func echoShell(_ context.Context, _, pod string, _ url.Values) (net.Conn, error) {
	if pod == "gone" {
		return nil, errNoPod
	}

	ours, theirs := net.Pipe()

	go func() {
		defer ours.Close()

		frames := tunnel.NewFrames(ours)
		if pod == "distroless" {
			_ = frames.WriteJSON(tunnel.FrameExit, tunnel.Exit{Code: 127, Error: "cannot start", MissingProgram: true})
			return
		}

		for {
			kind, data, err := frames.Read()
			if err != nil {
				return
			}

			if kind == tunnel.FrameStdin {
				if data[0] == 'q' {
					_ = frames.WriteJSON(tunnel.FrameExit, tunnel.Exit{Code: 3})
					return
				}

				_ = frames.Write(tunnel.FrameStdout, append([]byte("echo "), data...))
			}
		}
	}()

	return theirs, nil
}

const terminalText = `document.querySelector('.xterm-accessibility-tree')?.innerText ?? ''`

func testShell(t *testing.T, r *runningConsole) {
	r.navigate(t, "/terminal.html?namespace=default&pod=web-1")
	r.await(t, `document.activeElement.matches('.xterm-helper-textarea')`) // it gets the focus once it is connected
	r.press(t, "x")
	r.await(t, `(`+terminalText+`).includes('echo x')`)
	r.press(t, "q")
	r.await(t, `(`+terminalText+`).includes('exit code 3')`)
	r.navigate(t, "/terminal.html?namespace=default&pod=gone")
	r.await(t, `(`+terminalText+`).includes('does not exist')`)
	r.navigate(t, "/terminal.html?namespace=default&pod=distroless")
	r.await(t, `/The image has no shell.*clusterd exec -n default pod.distroless --image/s.test(`+terminalText+`)`)
}
