package debug

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

const (
	maxRequests = 24      // at the same time; below what flow control allows one client
	maxDownload = 8 << 20 // bytes of one file of a node or server
)

// collector fills an archive.
type collector struct {
	env      *cli.Env
	client   *client.Client
	opts     options
	archive  *archive
	redactor *redactor
}

func newCollector(env *cli.Env, cl *client.Client, opts options, out *archive) *collector {
	return &collector{env: env, client: cl, opts: opts, archive: out, redactor: newRedactor()}
}

// task collects one file.
type task struct {
	file     string
	duration time.Duration // that it takes at least
	run      func(context.Context) error
}

// member is a server or a node.
type member struct {
	kind    api.Info
	name    string
	version string
	state   string // role of a server, or verdict of a node
}

// collect fills the archive, the most important files first. It returns an error if the cluster returns nothing.
func (c *collector) collect(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.opts.timeout)
	defer cancel()

	// Objects come first, because they have the values that are removed from all other files.
	lists := newObjectLists()
	tasks := make([]task, len(lists))

	for i, list := range lists {
		tasks[i] = task{file: list.file, run: func(ctx context.Context) error { return c.readObjects(ctx, list) }}
	}

	failures := c.runTasks(ctx, "objects and events", tasks)
	if !slices.Contains(failures, nil) {
		return fmt.Errorf("nothing could be collected: %w", failures[0])
	}

	if errors.Join(failures...) != nil {
		fmt.Fprintln(c.env.Err, "Warning: some objects could not be read, so messages and logs in the archive "+
			"may quote their values: read it before you publish it")
	}

	// All values to redact are known now. Sealing prepares the search for them in logs and messages.
	c.redactor.seal()

	members := listMembers(lists)
	c.archive.add("versions.txt", formatVersions(members))

	for _, list := range lists {
		c.writeObjects(list)
	}

	members = c.selectMembers(members)
	c.runTasks(ctx, "logs, metrics and profiles", c.planDownloads(members))

	if c.opts.cpuProfile > 0 {
		c.runTasks(ctx, "profiles of the CPU", c.planCPUProfiles(members))
	}

	return nil
}

// runTasks starts the tasks in their order, and returns the error of each. The archive lists those that failed.
func (c *collector) runTasks(ctx context.Context, what string, tasks []task) []error {
	fmt.Fprintf(c.env.Err, "collecting %s: %d files\n", what, len(tasks))
	defer c.env.SetWaiting("")

	var (
		wg    sync.WaitGroup
		ended atomic.Int64
	)

	report := func(ended int64) {
		c.env.SetWaiting(fmt.Sprintf("%d of %d files", int64(len(tasks))-ended, len(tasks)))
	}

	report(0)

	failures := make([]error, len(tasks))
	slots := make(chan struct{}, maxRequests)

	for i, t := range tasks {
		slots <- struct{}{}

		wg.Go(func() {
			defer func() { <-slots }()

			failures[i] = c.runTask(ctx, t)
			if failures[i] != nil {
				c.archive.addMissing(t.file, failures[i])
			}

			report(ended.Add(1))
		})
	}

	wg.Wait()

	return failures
}

// runTask runs a task for a part of the whole time, so that a machine that hangs leaves time for the others.
func (c *collector) runTask(ctx context.Context, t task) error {
	limit := t.duration + c.opts.timeout/4

	taskCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	err := t.run(taskCtx)

	switch {
	case err == nil || taskCtx.Err() == nil:
		return err
	case errors.Is(ctx.Err(), context.Canceled):
		return errors.New("the command was interrupted")
	case ctx.Err() != nil:
		return errors.New("the time is up: raise --timeout, or select nodes with --node")
	default:
		return fmt.Errorf("no complete response within %s", limit)
	}
}

// selectMembers returns the servers, and the nodes that the user has selected.
func (c *collector) selectMembers(members []member) []member {
	if len(c.opts.nodes) == 0 {
		return members
	}

	// The nodes come from the flag, so a selected node is tried even if the list of nodes could not be read.
	members = slices.DeleteFunc(members, func(m member) bool { return m.kind.Name == api.Nodes.Name })

	for _, name := range slices.Compact(slices.Sorted(slices.Values(c.opts.nodes))) {
		members = append(members, member{kind: api.Nodes.Info(), name: name})
	}

	return members
}

// planDownloads returns the tasks for all files of the members that need no time to record.
func (c *collector) planDownloads(members []member) (tasks []task) {
	lastLines := url.Values{"tail": {strconv.Itoa(c.opts.tail)}}

	for _, m := range members {
		tasks = append(tasks,
			c.newDownload(m, "log.txt", "logs", lastLines),
			c.newDownload(m, "metrics.txt", "metrics", nil),
			c.newDownload(m, "goroutine.pprof", "profile", url.Values{"type": {"goroutine"}}),
			c.newDownload(m, "heap.pprof", "profile", url.Values{"type": {"heap"}}),
		)
	}

	return tasks
}

func (c *collector) planCPUProfiles(members []member) (tasks []task) {
	query := url.Values{"type": {"cpu"}, "duration": {c.opts.cpuProfile.String()}}

	for _, m := range members {
		download := c.newDownload(m, "cpu.pprof", "profile", query)
		download.duration = c.opts.cpuProfile
		tasks = append(tasks, download)
	}

	return tasks
}

// newDownload returns the task that stores the response of a path below a member as a file.
func (c *collector) newDownload(m member, name, subpath string, query url.Values) task {
	file := m.kind.Plural + "/" + m.name + "/" + name
	request := client.Request{
		Method: http.MethodGet,
		Path:   client.Path(m.kind, "", m.name) + "/" + subpath,
		Query:  query,
	}

	run := func(ctx context.Context) error {
		content, err := c.download(ctx, request)

		// Text is escaped, because a node must not control the terminal of whoever prints the file.
		switch {
		case subpath == "logs" && (err == nil || len(content) > 0): // a part of a log is useful, too
			c.archive.add(file, []byte(terminal.Escape(c.redactor.redactText(string(content)))))
		case subpath == "metrics" && err == nil:
			c.archive.add(file, []byte(terminal.Escape(string(content))))
		case err == nil:
			c.archive.add(file, content)
		}

		return err
	}

	return task{file: file, run: run}
}

// download returns the body of a response. After an error, it returns the part that has arrived.
func (c *collector) download(ctx context.Context, request client.Request) ([]byte, error) {
	resp, err := c.client.Do(ctx, request)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	content, err := io.ReadAll(io.LimitReader(resp.Body, maxDownload))
	if len(content) == maxDownload {
		err = fmt.Errorf("it has more than %d MiB; for the end of a log, lower --tail", maxDownload>>20)
	}

	return content, err
}

func formatVersions(members []member) []byte {
	text := fmt.Appendf(nil, "clusterd %s at %s\n", daemon.Version(), time.Now().UTC().Format(time.RFC3339))
	for _, m := range members {
		text = fmt.Appendf(text, "%s/%s %q %s\n", m.kind.Plural, m.name, m.version, m.state)
	}

	return text
}
