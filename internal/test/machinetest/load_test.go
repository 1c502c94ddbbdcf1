//go:build linux

package machinetest

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// load sends requests to URLs, each on a new connection like an external client.
type load struct {
	began        time.Time
	sent, failed atomic.Int64
	mu           sync.Mutex
	errs         []failure
	slowest      time.Duration
	stop         context.CancelFunc
	done         sync.WaitGroup
}

type failure struct {
	at     time.Time
	method string
	url    string
	err    string
}

// requestTimeout is how long a request under load may take. It is strict only for `make soak`: beside other tests,
// a slow response says nothing about the cluster.
func requestTimeout() time.Duration {
	if isSoak() {
		return 3 * time.Second
	}

	return 15 * time.Second
}

// startLoad sends about 100 requests per second, for at most five minutes.
func startLoad(urls ...string) *load { return startLoadOf(4, urls...) }

// startLoadOf starts this many clients. Each sends 25 requests per second, one after
// another.
func startLoadOf(clients int, urls ...string) *load {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	l := &load{stop: cancel, began: time.Now()}
	client := &http.Client{Timeout: requestTimeout(), Transport: &http.Transport{DisableKeepAlives: true}}
	for i := range clients {
		l.done.Go(func() {
			tick := time.NewTicker(40 * time.Millisecond)
			defer tick.Stop()

			for n := i; ctx.Err() == nil; n++ {
				l.request(client, urls[n%len(urls)])

				select {
				case <-ctx.Done():
				case <-tick.C:
				}
			}
		})
	}

	return l
}

func (l *load) request(client *http.Client, url string) {
	start := time.Now()

	resp, err := client.Get(url)
	if err == nil {
		resp.Body.Close()

		if resp.StatusCode != http.StatusOK {
			err = fmt.Errorf("status %s", resp.Status)
		}
	}

	l.record(start, http.MethodGet, url, err)
}

// record counts a request that has ended.
func (l *load) record(start time.Time, method, url string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.sent.Add(1)

	l.slowest = max(l.slowest, time.Since(start))
	if err != nil {
		l.failed.Add(1)
		l.errs = append(l.errs, failure{at: start, method: method, url: url, err: err.Error()})
	}
}

// finish stops the load, and returns the failed requests.
func (l *load) finish() []failure {
	l.stop()
	l.done.Wait()

	return l.errs
}

func (l *load) mustBeClean(t testing.TB, during string) {
	t.Helper()

	errs := l.finish()
	took := time.Since(l.began).Seconds()
	t.Logf("%s: %d requests in %.0f s (%.0f/s), %d failed, the slowest took %s",
		during, l.sent.Load(), took, float64(l.sent.Load())/took, l.failed.Load(), l.slowest.Round(time.Millisecond))

	if len(errs) > 0 {
		t.Errorf("%s: %d of %d requests failed, the first ones:", during, len(errs), l.sent.Load())

		for _, e := range errs[:min(len(errs), 10)] {
			t.Logf("after %s: %s %s: %s", e.at.Sub(l.began).Round(time.Millisecond), e.method, e.url, e.err)
		}
	}
}

// fetch returns a page, using a new connection.
func fetch(t testing.TB, url string) string {
	t.Helper()

	resp, err := (&http.Client{Timeout: testkit.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}).Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	var b bytes.Buffer
	if _, err := b.ReadFrom(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("GET %s: %s, %v", url, resp.Status, err)
	}

	return b.String()
}
