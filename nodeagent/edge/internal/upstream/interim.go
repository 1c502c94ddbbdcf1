//go:build linux

package upstream

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
)

// Informer gets the informational responses of a pod, such as 103 Early Hints. The calls do not overlap,
// and end before RoundTrip returns.
type Informer interface {
	Inform(status int, header http.Header)
}

// withInformer returns a context with which http.Transport calls informer, until stop has returned. The
// goroutine that reads an HTTP/2 connection serves many clients, and must not wait for one. So a response
// is dropped while the previous one is being passed on.
func withInformer(ctx context.Context, informer Informer) (_ context.Context, stop func()) {
	if informer == nil {
		return ctx, func() {}
	}

	var busy sync.Mutex

	trace := &httptrace.ClientTrace{
		Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
			if busy.TryLock() {
				go func() {
					defer busy.Unlock()

					informer.Inform(status, http.Header(header))
				}()
			}

			return nil
		},
	}

	// stop takes the lock for good: it waits for a running call, and makes each later TryLock fail.
	return httptrace.WithClientTrace(ctx, trace), busy.Lock
}
