package console

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/gorilla/websocket"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// tab is a browser tab with an open page.
type tab struct {
	changed map[rowKey]bool // rows to send; guarded by feed.mu
	wake    wait.Signal     // notified when there are changes to send
	lines   chan *logLines
}

const (
	// messageInterval is the shortest time between two messages: changes in between are merged.
	messageInterval = 100 * time.Millisecond
	writeTimeout    = 10 * time.Second
	pingInterval    = 15 * time.Second
)

// request is a message of a page: it opens or closes a log.
type request struct {
	Log   *logRequest `json:"log"`
	Close int         `json:"close"` // ID of a log
}

// serveTab connects a page: it gets all summaries, their changes, and the logs that it asks for.
func (c *Console) serveTab(w http.ResponseWriter, r *http.Request) {
	upgrader := websocket.Upgrader{Subprotocols: []string{feedProtocol}, EnableCompression: false} // checks the origin

	ws, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		return // the upgrader has answered
	}
	defer ws.Close()

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	t := &tab{changed: map[rowKey]bool{}, wake: wait.NewSignal(), lines: make(chan *logLines)}
	c.feed.add(t)
	defer c.feed.remove(t)

	go func() {
		defer cancel()

		c.readRequests(ctx, ws, t)
	}()

	if err := c.sendMessages(ctx, ws, t); err != nil && ctx.Err() == nil {
		c.cfg.Log.Debug("connection to a browser lost", "error", err)
	}
}

// sendMessages sends changes and log lines until ctx ends.
func (c *Console) sendMessages(ctx context.Context, ws *websocket.Conn, t *tab) error {
	ping := time.NewTicker(pingInterval)
	defer ping.Stop()

	send := func(m any) error {
		if err := ws.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
			return err
		}

		return ws.WriteJSON(m)
	}

	var (
		last time.Time        // when the last changes were sent
		due  <-chan time.Time // when the next ones are; nil if there are none
	)

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ping.C:
			if err := ws.WriteControl(websocket.PingMessage, nil, time.Now().Add(writeTimeout)); err != nil {
				return err
			}
		case lines := <-t.lines:
			if err := send(map[string]*logLines{"log": lines}); err != nil {
				return err
			}
		case <-t.wake:
			if due == nil {
				due = time.After(messageInterval - time.Since(last))
			}
		case <-due:
			due = nil

			m, more := c.feed.take(t)
			if err := send(m); err != nil || m.Ended != "" {
				return err
			}

			// last stays as it is, so that the remaining rows follow without a pause.
			if more {
				t.wake.Notify()
				continue
			}

			last = time.Now()
		}
	}
}

// readRequests opens and closes logs as the page asks, until the connection ends.
func (c *Console) readRequests(ctx context.Context, ws *websocket.Conn, t *tab) {
	ws.SetReadLimit(64 << 10)

	open := map[int]context.CancelFunc{}
	for {
		_, text, err := ws.ReadMessage()
		if err != nil {
			return
		}

		var r request
		if err := json.Unmarshal(text, &r); err != nil {
			c.cfg.Log.Debug("unknown request of a page", "error", err)
			return
		}

		// A page numbers its logs from 1, so a request without close matches none.
		if stop := open[r.Close]; stop != nil {
			stop()
			delete(open, r.Close)
		}

		if r.Log != nil && open[r.Log.ID] == nil {
			logCtx, stop := context.WithCancel(ctx)
			open[r.Log.ID] = stop
			go c.followLogs(logCtx, *r.Log, t.lines)
		}
	}
}
