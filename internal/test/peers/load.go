//go:build linux

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// requestRate is the load during a rolling update, in requests per second.
	requestRate = 200
	// requestTimeout is the time after which a request of the load has failed.
	requestTimeout = 3 * time.Second
)

// fetchPage returns the page of the service at a node. Each pod has another page.
//
// It uses a new connection, like many external clients, and never retries. An http.Client would need more CPU
// time for that, which the load takes from the system that it measures.
func fetchPage(ctx context.Context, node *machine, timeout time.Duration) (string, error) {
	deadline := time.Now().Add(timeout)
	dialer := net.Dialer{Deadline: deadline, KeepAlive: -1}

	conn, err := dialer.DialContext(ctx, "tcp", fmt.Sprintf("%s:%d", node.address(), nodePort))
	if err != nil {
		return "", err
	}
	defer conn.Close()

	if err := conn.SetDeadline(deadline); err != nil {
		return "", err
	}

	if _, err := io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n"); err != nil {
		return "", err
	}

	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("GET at %s: got status %s, want 200", conn.RemoteAddr(), resp.Status)
	}

	page, err := io.ReadAll(resp.Body)

	return string(page), err
}

// awaitAnswers sends requests to the nodes in turn, until this many pods have answered, and all nodes.
func awaitAnswers(ctx context.Context, nodes []*machine, pods int) error {
	const timeout = 100 * time.Millisecond // a dropped packet must not delay the next request

	pages := map[string]bool{}
	answered := map[*machine]bool{}
	sent := 0

	return await(ctx, "the service reaches all pods", func() error {
		node := nodes[sent%len(nodes)]
		sent++

		page, err := fetchPage(ctx, node, timeout)
		if err != nil {
			return err
		}

		pages[page] = true
		answered[node] = true

		if err := checkCount("nodes that answer", len(answered), len(nodes)); err != nil {
			return err
		}

		return checkCount("pods that answer", len(pages), pods)
	})
}

// load sends requests to nodes at requestRate, even if earlier ones have not ended.
type load struct {
	stop     context.CancelFunc
	requests sync.WaitGroup

	mu       sync.Mutex
	sent     int
	failures []error
}

// startLoad starts a load. Callers must call finish.
func startLoad(ctx context.Context, nodes []*machine) *load {
	sending, stop := context.WithCancel(ctx)
	l := &load{stop: stop}
	began := time.Now()

	l.requests.Go(func() {
		for i := 0; sending.Err() == nil; i++ {
			l.requests.Go(func() { l.request(ctx, nodes[i%len(nodes)]) })

			due := began.Add(time.Duration(i+1) * time.Second / requestRate)
			_ = wait.Sleep(sending, time.Until(due)) // the loop checks the context
		}
	})

	return l
}

func (l *load) request(ctx context.Context, node *machine) {
	_, err := fetchPage(ctx, node, requestTimeout)

	l.mu.Lock()
	defer l.mu.Unlock()

	l.sent++

	if err != nil {
		l.failures = append(l.failures, err)
	}
}

// finish sends no more requests, and waits for those in flight.
func (l *load) finish() {
	l.stop()
	l.requests.Wait()
}
