//go:build linux

package process

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
)

const (
	removeTimeout = 5 * time.Second       // for which a process may take to exit when it is removed
	dialInterval  = 50 * time.Millisecond // between two attempts to connect to an edge whose queue is full
	maxResponse   = 32 << 20
)

// instance is one process of the edge, the node's ingress proxy, as the agent sees it. Each has its own control socket,
// and a PID file by which a restarted agent finds the process, even if that hangs.
type instance struct {
	*detached.Process

	socket string
	client *http.Client

	stopWatching func() // ends the requests that wait for the process

	isDraining   atomic.Bool // it accepts no connections, and exits when its requests have ended
	hasRefused   atomic.Bool // it has reported a refused visitor since group.update last looked
	terminatedAt time.Time   // when the agent sent SIGTERM
	isGivenUp    bool        // it has missed an update and drains, so it gets no more
	isOutdated   bool        // it has another program or other settings than the agent would start
	version      int64       // of the routes and objects (selection) that it serves; 0 if that is unknown
	hasFallback  bool        // it was offered the objects from disk
	pending      []string    // UIDs of pods that get no new requests but still owe it responses, as last reported

	isAdopted      bool        // an earlier agent has started it
	takesDomains   atomic.Bool // its version is known to have the requests for domains
	domainSequence int64       // of the domains that it serves; 0 if that is unknown
}

func newInstance(handle *detached.Process, socket string) *instance {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		for {
			conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
			if !errors.Is(err, unix.EAGAIN) {
				return conn, err
			}

			if err := wait.Sleep(ctx, dialInterval); err != nil {
				return nil, err
			}
		}
	}

	transport := &http.Transport{DialContext: dial, DisableCompression: true, MaxResponseHeaderBytes: 64 << 10}

	return &instance{
		Process:      handle,
		socket:       socket,
		stopWatching: func() {},
		client:       &http.Client{Transport: transport},
	}
}

// commandLine returns the name and the arguments of an edge.
func (c Config) commandLine() []string {
	c.Settings.Root = c.rootDir()
	settings, _ := json.Marshal(c.Settings) // has only strings and numbers

	return append(slices.Clone(c.Command), string(settings))
}

// startInstance starts an edge in its own session. It accepts connections after its first update.
func startInstance(cfg Config, s sockets) (*instance, error) {
	// The access log is a FIFO. With O_RDWR it always has a reader, so writes do not fail while the agent restarts.
	log, err := unix.Open(cfg.logPipePath(), unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", cfg.logPipePath(), err)
	}
	defer unix.Close(log)

	_, _ = unix.FcntlInt(uintptr(log), unix.F_SETPIPE_SZ, logPipeSize) // the default size works, too

	socket := filepath.Join(cfg.RunDir, strings.ToLower(rand.Text()[:8])+".sock")

	control, err := detached.Listen(socket)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	handle, err := detached.Start(detached.Command{
		Path: detached.ThisProgram,
		Args: cfg.commandLine(),
		Dir:  cfg.RunDir,
		Files: []uintptr{
			0:           detached.Null,
			1:           uintptr(unix.Stderr),
			2:           uintptr(unix.Stderr),
			fdHTTP:      uintptr(s[0]),
			fdHTTPS:     uintptr(s[1]),
			fdQUIC:      uintptr(s[2]),
			fdControl:   control.Fd(),
			fdAccessLog: uintptr(log),
		},
	})
	if err != nil {
		return nil, errors.Join(err, os.Remove(socket))
	}

	p := newInstance(handle, socket)
	p.takesDomains.Store(true)

	if err := handle.WritePIDFile(pidFileOf(socket)); err != nil {
		p.remove()
		return nil, fmt.Errorf("write the PID file: %w", err)
	}

	return p, nil
}

// pidFileOf returns the PID file of the edge with a control socket.
func pidFileOf(socket string) string { return strings.TrimSuffix(socket, ".sock") + ".pid" }

// findInstances returns the edges that earlier agents have started, and removes the files of
// those that have exited. An edge without a PID file has not received routes, and exits by itself.
func findInstances(dir string) (found []*instance) {
	sockets, _ := filepath.Glob(filepath.Join(dir, "*.sock")) // the pattern is valid
	for _, socket := range sockets {
		handle, err := detached.FindByPIDFile(pidFileOf(socket))
		if err != nil {
			removeFiles(socket)
			continue
		}

		found = append(found, newInstance(handle, socket))
	}

	return found
}

// removeFiles removes the control socket and the PID file of an edge. Files that remain do no harm.
func removeFiles(socket string) {
	_ = os.Remove(pidFileOf(socket))
	_ = os.Remove(socket)
}

// isStartedAs reports whether the process runs this program with the given arguments.
func (p *instance) isStartedAs(args []string) bool {
	// Errors are ignored, because they make the comparison false.
	ours, _ := os.Stat(detached.ThisProgram)
	theirs, _ := os.Stat(fmt.Sprintf("/proc/%d/exe", p.PID))
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID))

	return os.SameFile(ours, theirs) && string(line) == strings.Join(args, "\x00")+"\x00"
}

// call sends a request to the control socket, and returns the body of the response.
func (p *instance) call(ctx context.Context, request string, in *objects) ([]byte, error) {
	var body bytes.Buffer
	if in != nil {
		if err := json.NewEncoder(&body).Encode(in); err != nil {
			return nil, err
		}
	}

	return p.send(ctx, request, &body)
}

// send is call for any body.
func (p *instance) send(ctx context.Context, request string, body io.Reader) ([]byte, error) {
	method, path, _ := strings.Cut(request, " ")

	req, err := http.NewRequestWithContext(ctx, method, "http://edge"+path, body)
	if err != nil {
		return nil, err
	}

	resp, err := p.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	// The answer to requestDraining may come after a new agent has chosen the process that it keeps.
	if resp.Header.Get(headerDraining) != "" {
		p.isDraining.Store(true)
	}

	if resp.Header.Get(headerRefused) != "" {
		p.hasRefused.Store(true)
	}

	if resp.Header.Get(headerDomains) != "" {
		p.takesDomains.Store(true)
	}

	out, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s: %.200s", request, resp.Status, out)
	}

	return out, err
}

// update sends the process what it lacks of wanted, the routes and the objects that they use. If it lacks nothing,
// update only checks that it answers.
//
// isFromDisk means that wanted comes from the agent's disk and not from a server, so the process may have newer
// objects. wanted is then sent once as a fallback, which only a process without objects uses.
//
// p.version can be set before the call succeeds, because a process that misses an update gets no further one.
func (p *instance) update(ctx context.Context, wanted *selection, isFromDisk bool) error {
	// The domains come first, because a new process accepts connections as soon as it has its objects.
	if err := p.updateDomains(ctx, wanted.domains); err != nil {
		return err
	}

	request := requestHealth
	var body *objects

	switch {
	case isFromDisk && p.hasFallback, p.version == wanted.version: // nothing to send
	case isFromDisk:
		request = requestFallback
		body = &wanted.objects
		p.hasFallback = true
	case p.version > 0 && p.version == wanted.version-1:
		// A patch only leads from the previous version to this one. Version 0 means that the process's is unknown.
		request = requestPatch
		body = &wanted.patch
		p.version = wanted.version
	default:
		request = requestReplace
		body = &wanted.objects
		p.version = wanted.version
	}

	answer, err := p.call(ctx, request, body)
	p.pending = parsePending(answer)

	return err
}

// terminate makes the process drain its connections and exit.
func (p *instance) terminate() {
	if p.terminatedAt.IsZero() {
		p.terminatedAt = time.Now()
		p.isDraining.Store(true)

		// All processes share one memory limit. If they exceed it together, the kernel must spare the one that accepts.
		if !p.HasExited() {
			_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", p.PID), []byte("1000"), 0)
		}

		p.Terminate()
	}
}

// remove kills the process if it still runs, and removes its files.
func (p *instance) remove() {
	p.Kill()
	p.WaitForExit(removeTimeout)
	removeFiles(p.socket)
	p.release()
}

// release closes the handles of the process.
func (p *instance) release() {
	p.stopWatching()
	p.client.CloseIdleConnections()
	p.Release()
}

// maxCountsResponse is what servers accept, and enough for 15,000 routes and apps.
const maxCountsResponse = 4 << 20

// read sends a request for counts to the control socket, and decodes the response.
func (p *instance) read(ctx context.Context, request string, out any) error {
	text, err := p.call(ctx, request, nil)
	if err != nil {
		return err
	}

	if len(text) > maxCountsResponse {
		return fmt.Errorf("%s: the response must have at most %d bytes, got %d", request, maxCountsResponse, len(text))
	}

	return json.Unmarshal(text, out)
}
