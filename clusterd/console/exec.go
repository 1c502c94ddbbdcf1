package console

import (
	"io"
	"net"
	"net/http"

	"github.com/gorilla/websocket"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

// serveExec connects the page's terminal to a program in a container. The frames of tunnel.Frames pass
// in both directions unchanged.
func (c *Console) serveExec(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	namespace := query.Get("namespace")
	pod := query.Get("pod")
	query.Del("namespace")
	query.Del("pod")

	conn, err := c.cfg.OpenExec(r.Context(), namespace, pod, query)
	if err != nil {
		// A page cannot read the answer to a WebSocket that was refused, so the error is its first output.
		c.refuseExec(w, r, err)
		return
	}
	defer conn.Close()

	upgrader := websocket.Upgrader{Subprotocols: []string{tunnel.ExecProtocol}} // checks the origin

	ws, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		return // the upgrader has answered
	}
	defer ws.Close()

	go copyInput(conn, ws)

	copyOutput(ws, conn)
}

// copyInput passes the messages of the page to the program, and closes its connection when they end.
func copyInput(program net.Conn, page *websocket.Conn) {
	defer program.Close()

	for {
		_, input, err := page.ReadMessage()
		if err != nil {
			return
		}

		// A write fails if the program has ended. The connection must stay open until the reason is read.
		_, _ = program.Write(input)
	}
}

// copyOutput passes the output of the program to the page, until either has gone.
func copyOutput(page *websocket.Conn, program net.Conn) {
	buffer := make([]byte, tunnel.MaxFrame)

	for {
		n, readErr := program.Read(buffer)
		if n > 0 {
			if err := page.WriteMessage(websocket.BinaryMessage, buffer[:n]); err != nil {
				return
			}
		}

		if readErr != nil {
			return
		}
	}
}

// refuseExec accepts the connection and sends the error as the end of the program.
func (c *Console) refuseExec(w http.ResponseWriter, r *http.Request, reason error) {
	upgrader := websocket.Upgrader{Subprotocols: []string{tunnel.ExecProtocol}}

	ws, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		return
	}
	defer ws.Close()

	out, err := ws.NextWriter(websocket.BinaryMessage)
	if err != nil {
		return
	}

	frames := tunnel.NewFrames(struct {
		io.Reader
		io.Writer
	}{nil, out})
	if err := frames.WriteJSON(tunnel.FrameExit, tunnel.Exit{Code: 1, Error: reason.Error()}); err != nil {
		c.cfg.Log.Debug("error not sent", "error", err)
	}

	out.Close()
}
