//go:build linux

package machinetest

import (
	"context"
	"fmt"
	"io"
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
	stop         context.CancelFunc // sends no more requests
	cancel       context.CancelFunc // also cancels those in flight; only startLoadOf sets it
	done         sync.WaitGroup
}

type failure struct {
	at     time.Time
	method string
	url    string
	err    string
}

// requestTimeout is how long a request under load may take. It is strict only for `make soak`: beside other tests,
// a slow response is no fault of the cluster.
func requestTimeout() time.Duration {
	if testkit.IsLong {
		return 3 * time.Second
	}

	return 30 * time.Second
}

// startLoad sends about 100 requests per second, for at most five minutes.
func startLoad(urls ...string) *load { return startLoadOf(4, urls...) }

// startLoadOf starts this many clients. Each sends 25 requests per second, one after
// another.
func startLoadOf(clients int, urls ...string) *load {
	inFlight, cancel := context.WithCancel(context.Background())
	ctx, stop := context.WithTimeout(inFlight, 5*time.Minute)
	l := &load{stop: stop, cancel: cancel, began: time.Now()}
	for i := range clients {
		l.done.Go(func() {
			tick := time.NewTicker(40 * time.Millisecond)
			defer tick.Stop()

			for n := i; ctx.Err() == nil; n++ {
				l.request(inFlight, urls[n%len(urls)])

				select {
				case <-ctx.Done():
				case <-tick.C:
				}
			}
		})
	}

	return l
}

func (l *load) request(ctx context.Context, url string) {
	start := time.Now()

	_, err := getPage(ctx, url, requestTimeout())
	if ctx.Err() == nil {
		l.record(start, http.MethodGet, url, err)
	}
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

// abort stops the load without waiting for requests in flight, which do not count.
func (l *load) abort() {
	l.cancel()
	l.done.Wait()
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

// getPage returns a page, using a new connection. Any status but 200 is an error.
func getPage(ctx context.Context, url string, timeout time.Duration) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}

	client := &http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}

	resp, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("GET %s: got status %s, want 200", url, resp.Status)
	}

	page, err := io.ReadAll(resp.Body)

	return string(page), err
}

// fetch is getPage for a request that must succeed.
func fetch(t testing.TB, url string) string {
	t.Helper()

	page, err := getPage(t.Context(), url, testkit.Timeout)
	if err != nil {
		t.Fatal(err)
	}

	return page
}

// waitForPages waits until a URL returns the pages of this many pods. No request may fail.
func waitForPages(t testing.TB, url string, pods int) {
	t.Helper()

	testkit.EventuallyNoError(t, url+" reaches all pods", func() error {
		return checkPages(pods, func() (string, error) { return fetch(t, url), nil })
	})
}

// waitForRecovery waits until each URL returns the pages of this many pods. Until then requests may fail.
// Nodes apply changes in order, so one that reaches a replacement no longer uses the pod that it replaces.
func waitForRecovery(t testing.TB, urls []string, pods int) {
	t.Helper()

	for _, url := range urls {
		testkit.EventuallyNoError(t, url+" reaches all pods", func() error {
			return checkPages(pods, func() (string, error) { return getPage(t.Context(), url, 3*time.Second) })
		})
	}
}

// checkPages returns an error unless 60 requests succeed, and return the pages of this many pods.
func checkPages(pods int, request func() (string, error)) error {
	pages := map[string]bool{}

	for range 60 {
		page, err := request()
		if err != nil {
			return err
		}

		pages[page] = true
	}

	if len(pages) != pods {
		return fmt.Errorf("got the pages of %d pods, want %d", len(pages), pods)
	}

	return nil
}
