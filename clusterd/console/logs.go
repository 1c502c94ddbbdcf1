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
	ready chan struct{}
}

// followLogs sends the logs that a page has asked for until ctx ends. Pods that start later are
// included.
func (c *Console) followLogs(ctx context.Context, r logRequest, out chan<- *logLines) {
	m := &logMerger{client: c.cfg.Client, log: r, ready: make(chan struct{}, 1)}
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
	ctx, cancel := context.WithCancelCause(ctx)

	filter := client.By("app", m.log.App)
	if m.log.Job != "" {
		filter = client.By("job", m.log.Job)
	}

	pods := client.Of(m.client, api.Pods)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	started := map[string]bool{}

	follow := func(p *api.Pod) {
		if client.HasLog(p) && !started[p.Meta.UID] {
			started[p.Meta.UID] = true
			wg.Go(func() {
				if err := m.followPod(ctx, p.Meta.Name); api.Is(err, api.Denied) {
					cancel(err)
				}
			})
		}
	}
	for backoff := (client.Backoff{}); ; {
		items, revision, err := pods.List(ctx, m.log.Namespace, filter)
		for _, p := range items {
			follow(p)
		}

		if err == nil {
			backoff.Reset()

			for ev, e := range pods.Watch(ctx, m.log.Namespace, filter, revision) {
				if err = e; err != nil {
					break
				}

				if ev.Type == api.EventPut {
					follow(ev.Object)
				}
			}
		}

		if err := backoff.Wait(ctx, err); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
}

// followPod follows the log of one pod. After an interruption it continues with the next line.
func (m *logMerger) followPod(ctx context.Context, pod string) error {
	query := url.Values{"follow": {"true"}, "tail": {strconv.Itoa(m.log.Tail)}}
	if m.log.Container != "" {
		query.Set("container", m.log.Container)
	}

	for backoff := (client.Backoff{}); ; {
		connected, err := m.client.ReadLog(ctx, m.log.Namespace, pod, query, func(line client.LogLine) error {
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

	select {
	case m.ready <- struct{}{}:
	default:
	}
}

func (m *logMerger) send(ctx context.Context, out chan<- *logLines) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.ready:
		}

		time.Sleep(logBatch)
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
