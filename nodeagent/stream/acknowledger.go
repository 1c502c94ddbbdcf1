package stream

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

// Acknowledger tells the servers that ask which endpoints the node has applied, see api.AppliedProtocol. Its zero
// value is ready for use.
// A stopping pod gets its signal only after all nodes have acknowledged its removal (decision 39).
type Acknowledger struct {
	mu      sync.Mutex
	report  api.AppliedReport // its revision is 0 while it is not known
	servers []*listener

	unanswered, cached []string // the two sources of report.Pending
}

// listener is the connection of one server, which sends a line with each revision that it waits for. asked is the last
// of them, sent is the last report to that server, and isDue wakes writeReports. Acknowledger.mu guards asked and sent.
type listener struct {
	asked int64
	sent  api.AppliedReport
	isDue wait.Signal
}

// ReportApplied sets the revision up to which the proxy has programmed the endpoints. It never fails.
func (a *Acknowledger) ReportApplied(_ context.Context, revision int64) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.report.Revision = revision

	for _, l := range a.servers {
		// A server gets each revision until it has the one that it waits for. It also gets one that has fallen, as
		// after a restore of an external etcd, because it must not rely on the higher one.
		if l.sent.Revision < l.asked || revision < l.sent.Revision {
			l.isDue.Notify()
		}
	}

	return nil
}

// ReportPending sets the pods that the edge (the ingress proxy) has removed, but that have yet to answer some of its
// requests.
func (a *Acknowledger) ReportPending(uids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.unanswered = uids
	a.updatePending()
}

// ReportCached sets the pods that the resolver has removed, but whose addresses its clients may still have cached.
func (a *Acknowledger) ReportCached(uids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.cached = uids
	a.updatePending()
}

func (a *Acknowledger) updatePending() {
	// Servers refuse a longer report, and with it the revision.
	uids := slices.Concat(a.unanswered, a.cached)
	uids = uids[:min(len(uids), api.MaxPendingPods)]
	uids = slices.Compact(slices.Sorted(slices.Values(uids)))

	if slices.Equal(uids, a.report.Pending) {
		return
	}

	a.report.Pending = uids
	for _, l := range a.servers {
		l.isDue.Notify()
	}
}

// ServeHTTP upgrades the request of a server, and then calls Serve.
func (a *Acknowledger) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	conn, err := tunnel.Accept(w, r, api.AppliedProtocol)
	if err != nil {
		http.Error(w, err.Error(), http.StatusUpgradeRequired)
		return
	}

	a.Serve(conn)
}

// Serve answers the questions of one server until conn fails, and then closes it.
func (a *Acknowledger) Serve(conn io.ReadWriteCloser) {
	// A new server gets the first known revision without asking for it.
	l := &listener{asked: 1, isDue: wait.NewSignal()}
	l.isDue.Notify()

	a.mu.Lock()
	a.servers = append(a.servers, l)
	a.mu.Unlock()

	var writer sync.WaitGroup
	defer writer.Wait()
	defer conn.Close()

	writer.Go(func() { a.writeReports(l, conn) })

	for lines := bufio.NewScanner(conn); lines.Scan(); {
		asked, err := strconv.ParseInt(lines.Text(), 10, 64)
		if err != nil {
			break
		}

		a.mu.Lock()

		l.asked = asked
		if a.report.Revision >= asked {
			l.isDue.Notify()
		}

		a.mu.Unlock()
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.servers = slices.DeleteFunc(a.servers, func(other *listener) bool { return other == l })
	close(l.isDue)
}

// writeReports sends the current report whenever it is due. Each server has its own goroutine for that, so one that
// hangs does not delay the others.
func (a *Acknowledger) writeReports(l *listener, conn io.WriteCloser) {
	defer conn.Close()

	for range l.isDue {
		a.mu.Lock()
		report := a.report
		l.sent = report
		a.mu.Unlock()

		if report.Revision == 0 {
			continue
		}

		if err := json.NewEncoder(conn).Encode(report); err != nil {
			return
		}
	}
}
