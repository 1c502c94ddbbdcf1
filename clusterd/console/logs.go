package console

import (
	"cmp"
	"context"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// logRequest asks for the merged logs of an app or a job, or for the log of a pod.
type logRequest struct {
	ID        int    `json:"id"` // chosen by the page
	Namespace string `json:"namespace"`
	App       string `json:"app"`
	Job       string `json:"job"`
	Pod       string `json:"pod"`
	Container string `json:"container"`
	Tail      int    `json:"tail"` // number of earlier lines of each pod
}

// logLines are new lines of a log, or the reason why it has none.
type logLines struct {
	ID    int         `json:"id"`
	Lines [][3]string `json:"lines,omitempty"` // pod, time and text
	Error string      `json:"error,omitempty"`
}

// logBatch is how long lines are collected before they are sent.
const logBatch = 50 * time.Millisecond

// logMerger sends the lines of several pods to one tab.
type logMerger struct {
	client *client.Client
	log    logRequest

	mu    sync.Mutex
	lines [][3]string
	ready wait.Signal // notified when there are new lines
}

// followLogs sends the logs that a page has asked for until ctx ends. Pods that start later are
// included.
func (c *Console) followLogs(ctx context.Context, r logRequest, out chan<- *logLines) {
	m := &logMerger{client: c.cfg.Client, log: r, ready: wait.NewSignal()}
	go m.send(ctx, out)

	var err error
	if r.Pod != "" {
		err = m.followPod(ctx, r.Pod)
	} else {
		err = m.followPods(ctx)
	}

	if err != nil && ctx.Err() == nil {
		select {
		case out <- &logLines{ID: r.ID, Error: err.Error()}:
		case <-ctx.Done():
		}
	}
}

// followPods follows the logs of all pods of an app or a job. If the user may not read logs, it returns the
// error. Other errors of single pods do not end it.
func (m *logMerger) followPods(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	started := map[string]bool{} // by UID
	follow := func(pod *api.Pod) {
		if !client.HasLog(pod) || started[pod.Meta.UID] {
			return
		}

		started[pod.Meta.UID] = true

		wg.Go(func() {
			if err := m.followPod(ctx, pod.Meta.Name); api.Is(err, api.Denied) {
				cancel(err)
			}
		})
	}

	filter := client.By("app", m.log.App)
	if m.log.Job != "" {
		filter = client.By("job", m.log.Job)
	}

	err := client.ListAndWatch(ctx, client.Of(m.client, api.Pods), m.log.Namespace, filter, client.Handlers[*api.Pod]{
		Listed: func(pods []*api.Pod, _ int64) {
			for _, pod := range pods {
				follow(pod)
			}
		},
		Changed: func(event api.WatchEvent[*api.Pod]) {
			if event.Type == api.EventPut {
				follow(event.Object)
			}
		},
		Backoff: &client.Backoff{},
	})

	return cmp.Or(context.Cause(ctx), err)
}

// followPod follows the log of one pod. After an interruption it continues with the next line.
func (m *logMerger) followPod(ctx context.Context, pod string) error {
	query := url.Values{"follow": {"true"}, "tail": {strconv.Itoa(m.log.Tail)}}
	if m.log.Container != "" {
		query.Set("container", m.log.Container)
	}

	var backoff client.Backoff

	for {
		connected, err := m.client.ReadLog(ctx, m.log.Namespace, pod, query, func(line client.LogLine) error {
			// Make the next attempt start after this line. A line without a time gives no position to resume from.
			if !line.At.IsZero() {
				client.ResumeLog(query, line.At)
			}

			m.add([3]string{pod, line.Stamp, line.Text})

			return ctx.Err()
		})
		if err == nil {
			return nil // the pod has ended
		}

		if connected {
			backoff.Reset()
		}

		if err := backoff.Wait(ctx, err); err != nil {
			return err
		}
	}
}

// maxWaitingLines limits the memory for lines of a program that writes faster than the page reads.
const maxWaitingLines = 10_000

func (m *logMerger) add(line [3]string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.lines = append(m.lines, line)
	if len(m.lines) > maxWaitingLines {
		m.lines = append(m.lines[:0:0], m.lines[len(m.lines)/2:]...)
		m.lines[0][2] = "… lines were left out, because the program writes faster than they can be shown"
	}

	m.ready.Notify()
}

// send passes the collected lines to the tab until ctx ends.
func (m *logMerger) send(ctx context.Context, out chan<- *logLines) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.ready:
		}

		if wait.Sleep(ctx, logBatch) != nil {
			return
		}

		m.mu.Lock()
		lines := m.lines
		m.lines = nil
		m.mu.Unlock()

		select {
		case out <- &logLines{ID: m.log.ID, Lines: lines}:
		case <-ctx.Done():
			return
		}
	}
}
