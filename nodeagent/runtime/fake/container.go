package fake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// Exit codes of a process that a signal has ended.
const (
	exitKilled     = 137
	exitTerminated = 143
)

// container is one simulated container. The runtime's mutex guards it.
type container struct {
	rt     *Runtime
	spec   runtime.Container
	image  Image
	status runtime.Status

	script     []string    // remaining steps; the package comment has their syntax
	timer      *time.Timer // for the next step, or the delayed exit after a signal
	lease      *time.Timer // for the expiry of the run lease; nil: not needed
	listening  bool
	commands   int // exit code of commands; 0: they work normally
	ignoreTerm bool
	oomAt      time.Time // when a child process was last killed because memory ran out
	termCode   int
	termDelay  time.Duration
	log        *logfile.Writer

	used   runtime.Usage // at usedAt
	usedAt time.Time
	disk   runtime.DiskUsage // of its root file system
	milli  int               // thousandths of a core in use since usedAt
}

// usage returns what the container has used until now.
func (c *container) usage() runtime.Usage {
	u := c.used
	u.StartedAt = c.status.StartedAt
	u.MemoryUsage = u.Memory
	u.Unreclaimable = u.Memory
	u.MemoryLimit = c.spec.MemoryLimit
	u.CPU += time.Since(c.usedAt) * time.Duration(c.milli) / 1000

	return u
}

// Usage returns the usage that the container's script sets.
func (r *Runtime) Usage(_ context.Context, id string) (runtime.Usage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	c, err := r.get(id)
	if err != nil {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", id, err)
	}

	if c.status.State != runtime.Running {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", id, runtime.ErrNotRunning)
	}

	return c.usage(), nil
}

// DiskUsage returns the bytes and files that the container's script has written.
func (r *Runtime) DiskUsage(_ context.Context, id string) (runtime.DiskUsage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	c, err := r.get(id)
	if err != nil {
		return runtime.DiskUsage{}, fmt.Errorf("disk usage of container %s: %w", id, err)
	}

	return c.disk, nil
}

// RemoveLayer forgets what an ended container has written.
func (r *Runtime) RemoveLayer(_ context.Context, id string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.containers[id]; c != nil && c.status.State == runtime.Exited {
		c.disk = runtime.DiskUsage{}
	}

	return nil
}

// Create creates a container from an image on the node.
func (r *Runtime) Create(_ context.Context, c runtime.Container) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.failure != nil {
		return r.failure
	}

	if r.containers[c.ID] != nil {
		return nil
	}

	ref, image, ok := r.find(c.Image)
	if !ok {
		return fmt.Errorf("create container %s: image %s: %w", c.ID, c.Image, runtime.ErrNotFound)
	}

	if c.Target != "" && !r.isRunning(c.Target) {
		return fmt.Errorf("create container %s: target %s: %w", c.ID, c.Target, runtime.ErrNotRunning)
	}

	if why := checkSecurity(c.Security, image); why != "" {
		return fmt.Errorf("create container %s: %w: %s", c.ID, runtime.ErrCannotStart, why)
	}

	user, _, _ := strings.Cut(c.Security.User, ":")
	if err := c.Security.CheckUser(uint32(number(user))); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	if err := r.joinPod(c); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	created := &container{rt: r, spec: c, image: image, script: image.Script, termCode: exitTerminated}
	if image.ArgsReplace && len(c.Args) > 0 {
		created.script = c.Args
	}

	// Held containers and debug containers only idle. Their programs are started later, by an exec.
	if created.isIdle() {
		created.script = []string{"on-term=0", "forever"}
	}

	created.status = runtime.Status{
		ID:     c.ID,
		Pod:    c.Pod,
		Labels: maps.Clone(c.Labels),
		State:  runtime.Created,
		Image:  image.describe(ref).Digest,
	}
	r.containers[c.ID] = created
	r.notify(c.ID)

	return nil
}

// Start starts a created container.
func (r *Runtime) Start(ctx context.Context, id string) (runtime.Status, error) {
	r.mu.Lock()
	delay := r.startDelay
	r.mu.Unlock()

	if err := sleep(ctx, delay); err != nil {
		return runtime.Status{}, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	c, err := r.get(id)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("start container %s: %w", id, err)
	}

	if c.status.State != runtime.Created {
		return c.snapshot(), nil
	}

	if c.spec.Target != "" && !r.isRunning(c.spec.Target) {
		return c.snapshot(), fmt.Errorf("start container %s: target %s: %w", id, c.spec.Target, runtime.ErrNotRunning)
	}

	if why, ok := c.image.findProgram(c.spec.Command); !ok && !c.isIdle() {
		return c.snapshot(), fmt.Errorf("%w: %s", runtime.ErrCannotStart, why)
	}

	left := time.Duration(0)
	if c.spec.Lease != "" {
		left = lease.Remaining(c.spec.Lease, r.clock)
		if left == 0 {
			return c.snapshot(), fmt.Errorf("start container %s: the node has no valid run lease", id)
		}
	}

	if c.spec.LogPath != "" {
		if c.log, err = logfile.Open(c.spec.LogPath); err != nil {
			return c.snapshot(), fmt.Errorf("start container %s: log: %w", id, err)
		}
	}

	r.pid++
	c.status.State = runtime.Running
	c.status.PID = r.pid
	c.status.StartedAt = time.Now()
	r.notify(id)

	if left > 0 {
		c.enforceLease(left)
	}

	c.run()

	return c.snapshot(), nil
}

func (c *container) isIdle() bool { return c.spec.Held || c.spec.Target != "" }

func (r *Runtime) isRunning(id string) bool {
	c := r.containers[id]
	return c != nil && c.status.State == runtime.Running
}

// enforceLease kills the container when the run lease, the node's time-limited permission to run it, has expired. The
// timer reads the lease again, because the agent may have renewed it.
func (c *container) enforceLease(left time.Duration) {
	c.lease = c.after(left, func() {
		if left := lease.Remaining(c.spec.Lease, c.rt.clock); left > 0 {
			c.lease.Reset(left)
			return
		}

		c.exit(exitKilled)
	})
}

// findProgram returns false and runc's error message if the image lacks the command's program. An image without
// Programs has every program. Otherwise the first one is its entrypoint, and "/none" stands for a missing one.
func (image Image) findProgram(command []string) (message string, found bool) {
	if len(image.Programs) == 0 {
		return "", true
	}

	program := image.Programs[0]
	if len(command) > 0 {
		program = command[0]
	}

	if slices.Contains(image.Programs, program) && program != "/none" {
		return "", true
	}

	if !strings.Contains(program, "/") {
		return fmt.Sprintf("exec: %q: executable file not found in $PATH", program), false
	}

	return fmt.Sprintf("exec: %q: stat %s: no such file or directory", program, program), false
}

// run executes steps until one takes time or ends the container.
func (c *container) run() {
	for c.status.State == runtime.Running {
		if len(c.script) == 0 {
			c.exit(0)
			return
		}

		verb, value, _ := strings.Cut(c.script[0], "=")
		c.script = c.script[1:]

		switch verb {
		case "forever":
			return
		case "wait":
			if delay := duration(value); delay > 0 {
				c.timer = c.after(delay, c.run)
				return
			}
		default:
			c.step(verb, value)
		}
	}
}

// after calls f after a delay, with the runtime's mutex held.
func (c *container) after(delay time.Duration, f func()) *time.Timer {
	return time.AfterFunc(delay, func() {
		c.rt.mu.Lock()
		defer c.rt.mu.Unlock()

		f()
	})
}

// step executes a step that takes no time.
func (c *container) step(verb, value string) {
	switch verb {
	case "print":
		c.print(logfile.Stdout, value)
	case "warn":
		c.print(logfile.Stderr, value)
	case "env":
		for _, kv := range c.spec.Env {
			if v, ok := strings.CutPrefix(kv, value+"="); ok {
				c.print(logfile.Stdout, v)
			}
		}
	case "exit-if":
		if slices.Contains(c.spec.Env, value) {
			c.print(logfile.Stderr, "will not run with "+value)
			c.exit(1)
		}
	case "listen":
		c.listening = true
	case "deaf":
		c.listening = false
	case "commands":
		c.commands = atoi(value)
	case "ignore-term":
		c.ignoreTerm = true
	case "on-term":
		code, delay, _ := strings.Cut(value, ",")
		c.termCode = atoi(code)
		c.termDelay = duration(cmp.Or(delay, "0s"))
	case "write", "id", "rights", "open", "fork":
		if text := c.tryAccess(verb, value); text != "" {
			c.print(logfile.Stdout, text)
		}
	case "use":
		milli, bytes, _ := strings.Cut(value, ",")
		c.used = c.usage()
		c.usedAt = time.Now()
		c.milli = atoi(milli)
		c.used.Memory = int64(atoi(bytes))
	case "fill":
		c.disk.Bytes += int64(atoi(value))
	case "files":
		c.disk.Files += int64(atoi(value))
	case "oom-child":
		c.oomAt = time.Now()
		c.status.OOMKills++
		c.rt.notify(c.spec.ID)
	case "exit":
		c.exit(atoi(value))
	case "oom":
		c.status.OOMKills++
		c.end(runtime.Exit{Code: exitKilled, OOM: true, At: time.Now()})
	default:
		panic("fake: no step " + verb)
	}
}

func duration(s string) time.Duration {
	d, err := time.ParseDuration(s)
	if err != nil {
		panic("fake: script: " + err.Error())
	}

	return d
}

func (c *container) print(stream, text string) {
	if c.log != nil {
		c.log.Print(stream, text)
	}
}

// exit ends the container with an exit code, if it is running.
func (c *container) exit(code int) { c.end(runtime.Exit{Code: code, At: time.Now()}) }

// end ends the container if it is running.
func (c *container) end(exit runtime.Exit) {
	if c.status.State != runtime.Running {
		return
	}

	if c.timer != nil {
		c.timer.Stop()
	}

	if c.lease != nil {
		c.lease.Stop()
	}

	if c.log != nil {
		c.log.Close()
	}

	const oomWindow = 10 * time.Second // as in the real runtimes

	// A failure soon after the OOM kill of a child process is attributed to that kill.
	if time.Since(c.oomAt) < oomWindow && exit.Code != 0 {
		exit.OOM = true
	}

	c.status.State = runtime.Exited
	c.status.PID = 0
	c.status.Exit = exit
	c.listening = false
	c.rt.notify(c.spec.ID)

	// The kernel kills all processes of a PID namespace when the first one ends.
	for _, other := range c.rt.containers {
		if other.spec.Target == c.spec.ID {
			other.exit(exitKilled)
		}
	}
}

func (c *container) snapshot() runtime.Status {
	s := c.status
	s.Labels = maps.Clone(s.Labels)

	return s
}

// signals has the numbers of the signals that end a process.
var signals = map[string]int{"SIGHUP": 1, "SIGINT": 2, "SIGQUIT": 3, "SIGKILL": 9, "SIGTERM": 15}

// Signal sends a signal.
func (r *Runtime) Signal(_ context.Context, id, signal string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	c, err := r.get(id)
	if err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	number, isFatal := signals[signal]
	switch {
	case signal == "SIGKILL":
		c.exit(exitKilled)
	case signal == "SIGTERM" || signal == c.image.StopSignal:
		c.term()
	case isFatal:
		c.exit(128 + number)
	}

	return nil
}

// term handles the stop signal.
func (c *container) term() {
	if c.ignoreTerm || c.status.State != runtime.Running {
		return
	}

	if c.timer != nil {
		c.timer.Stop()
	}

	if c.termDelay == 0 {
		c.exit(c.termCode)
		return
	}

	c.timer = c.after(c.termDelay, func() { c.exit(c.termCode) })
}

// Remove kills and deletes a container.
func (r *Runtime) Remove(_ context.Context, id string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.failure != nil {
		return r.failure
	}

	c := r.containers[id]
	if c == nil {
		return nil
	}

	c.exit(exitKilled)
	delete(r.containers, id)
	r.notify(id)

	return nil
}

// Status returns one container.
func (r *Runtime) Status(_ context.Context, id string) (runtime.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	c, err := r.get(id)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("container %s: %w", id, err)
	}

	return c.snapshot(), nil
}

// List returns all containers, sorted by ID.
func (r *Runtime) List(context.Context) ([]runtime.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.failure != nil {
		return nil, r.failure
	}

	all := []runtime.Status{}
	for _, id := range slices.Sorted(maps.Keys(r.containers)) {
		all = append(all, r.containers[id].snapshot())
	}

	return all, nil
}

func (r *Runtime) get(id string) (*container, error) {
	if r.failure != nil {
		return nil, r.failure
	}

	if c := r.containers[id]; c != nil {
		return c, nil
	}

	return nil, runtime.ErrNotFound
}
