// Package gauge reads one Prometheus gauge from the metrics of a pod, for scale.metric. See decision 128.
//
// Invariants: the response is hostile input. It is never in memory as a whole, leads to no second connection, and its
// size, its duration and the number of concurrent ones are bounded. A value is finite and not negative.
package gauge

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/slots"
)

const (
	timeout   = 3 * time.Second // less than the server waits for the agent, so that it learns the cause
	maxHeader = 16 << 10
	maxBody   = 8 << 20
	// restPerByte is how long a slot stays taken after a scrape: a second for the largest response. Otherwise many
	// apps that follow one large response could keep the agent parsing all the time.
	restPerByte = time.Second / maxBody
)

// Target is where a pod serves its metrics.
type Target struct {
	Namespace string
	Path      string
	// Dial connects to the pod, and returns its address as host:port.
	Dial func(context.Context) (conn io.ReadWriteCloser, address string, err error)
}

// Scraper reads gauges from the pods of a node. Use NewScraper.
type Scraper struct{ slots slots.Pool }

// NewScraper returns a Scraper in which the slow pods of one namespace cannot block another.
func NewScraper() *Scraper { return &Scraper{slots: slots.Pool{Size: 32, PerNamespace: 8}} }

// Read returns the sum of the series of a gauge. The error is for users.
func (s *Scraper) Read(ctx context.Context, target Target, g api.Gauge) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	release, err := s.slots.Acquire(ctx, target.Namespace, nil)
	if err != nil {
		return 0, errors.New("its node is busy with other slow or large metrics of the namespace")
	}

	var size int64
	defer func() { time.AfterFunc(time.Duration(size)*restPerByte, release) }()

	conn, address, err := target.Dial(ctx)
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	stop := context.AfterFunc(ctx, func() { conn.Close() }) // ends reads and writes
	defer stop()

	// The limit is on the connection, so it also covers the framing of chunks.
	limited := &io.LimitedReader{R: conn, N: maxHeader}
	value, size, err := scrape(conn, limited, &url.URL{Host: address, Path: target.Path}, g)
	broken, isBroken := errors.AsType[*net.OpError](err)

	switch {
	case limited.N == 0: // a cut response may look complete
		return 0, fmt.Errorf("the response exceeds %d MiB, or its header %d KiB", maxBody>>20, maxHeader>>10)
	case ctx.Err() != nil:
		return 0, fmt.Errorf("GET %s took more than %s", target.Path, timeout)
	case isBroken: // without the local port, which would change the app's status with each reading
		return 0, fmt.Errorf("GET %s: %w", target.Path, broken.Err)
	}

	return value, err
}

// scrape sends the request, and raises the limit of from after the header. size is how much of the body it has read.
func scrape(to io.Writer, from *io.LimitedReader, at *url.URL, g api.Gauge) (value float64, size int64, err error) {
	req := &http.Request{
		Method: http.MethodGet,
		URL:    at,
		Host:   strings.TrimSuffix(at.Host, ":80"), // some programs redirect a request that names the default port
		Header: http.Header{"Accept": {"text/plain;version=0.0.4"}, "Accept-Encoding": {"identity"}},
		Close:  true,
	}
	if err := req.Write(to); err != nil {
		return 0, 0, fmt.Errorf("GET %s: %w", at.Path, err)
	}

	resp, err := http.ReadResponse(bufio.NewReader(from), req) // closing its body would read that to its end
	if err != nil {
		return 0, 0, fmt.Errorf("GET %s got no HTTP response", at.Path)
	}

	if resp.StatusCode != http.StatusOK {
		return 0, 0, fmt.Errorf("GET %s returned status %d, but must return 200 without a login or redirect",
			at.Path, resp.StatusCode)
	}

	from.N = maxBody
	value, err = sumSeries(resp.Body, g, time.Now())

	return value, maxBody - from.N, err
}
