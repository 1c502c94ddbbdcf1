package testcluster

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/etcdtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// Process is a part of the cluster that can be stopped and restarted.
type Process struct {
	name  string
	start func(ctx context.Context) (running, error)
	t     testing.TB

	// Level is the highest cluster level that a server supports at its next start. 0 means
	// the level of this build.
	Level int

	running
	cancel context.CancelFunc // nil before Start, and after Stop or Kill
	done   chan error
}

// running is a started process.
type running struct {
	run     func(context.Context) error
	ready   <-chan struct{} // nil if the process is ready immediately
	process *os.Process     // nil if it runs in the process of the test
}

// Start starts the process, which must not run, and waits until it is ready.
func (p *Process) Start() {
	p.t.Helper()

	ctx, cancel := context.WithCancel(context.Background())

	// A server waits for a majority without a time limit.
	timeout := time.AfterFunc(testkit.Timeout, cancel)
	defer timeout.Stop()

	started, err := p.start(ctx)
	if err != nil {
		cancel()
		p.t.Fatalf("start %s: %v", p.name, err)
	}

	p.running = started
	p.cancel = cancel
	p.done = make(chan error, 1)
	go func() { p.done <- p.run(ctx) }()

	if p.ready == nil {
		return
	}

	select {
	case <-p.ready:
	case err := <-p.done:
		p.cancel = nil
		p.t.Fatalf("%s exited during its start: %v", p.name, err)
	case <-time.After(testkit.Timeout):
		p.t.Fatalf("%s did not become ready", p.name)
	}
}

// Stop stops the process, and waits until it has exited. It does nothing if the process
// does not run.
func (p *Process) Stop() {
	p.t.Helper()

	if p.cancel == nil {
		return
	}

	p.cancel()

	if err := p.wait(); err != nil {
		p.t.Errorf("%s exited with: %v", p.name, err)
	}
}

// HasExited reports whether the process has exited without being stopped.
func (p *Process) HasExited() bool { return p.cancel != nil && len(p.done) > 0 }

// Pause suspends the process until Resume. It requires Config.Separate.
func (p *Process) Pause() { p.signal(syscall.SIGSTOP) }

// Resume continues a suspended process.
func (p *Process) Resume() { p.signal(syscall.SIGCONT) }

func (p *Process) signal(signal syscall.Signal) {
	if err := p.process.Signal(signal); err != nil {
		p.t.Errorf("send %s to %s: %v", signal, p.name, err)
	}
}

// Kill stops the process as in a power failure.
func (p *Process) Kill() {
	p.t.Helper()

	if p.cancel == nil {
		return
	}

	if p.process != nil {
		_ = p.process.Kill() // it may have exited
	}

	p.cancel()
	_ = p.wait() // a killed process exits with an error
}

func (p *Process) wait() error {
	p.t.Helper()

	p.cancel = nil

	return testkit.Receive(p.t, p.name+" exits", p.done)
}

// separateEnv is the environment variable with the configuration of a server, in the
// process that runs it.
const separateEnv = "CLUSTERD_TESTCLUSTER_SERVER"

// Main is TestMain for packages that use Config.Separate.
func Main(m *testing.M) {
	etcdtest.Serve()

	conf := os.Getenv(separateEnv)
	if conf == "" {
		os.Exit(m.Run())
	}

	if err := serve(conf); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}

	os.Exit(0)
}

// serve runs the server of a separate process. It prints a line when it is ready.
func serve(conf string) error {
	var cfg server.Config
	if err := json.Unmarshal([]byte(conf), &cfg); err != nil {
		return err
	}

	log, err := daemon.LogConfig{Level: "debug"}.New("server", os.Stderr)
	if err != nil {
		return err
	}

	cfg.Log = log
	cfg.Registry = hollow.Registry{}

	ctx, stop := daemon.WithSignals(context.Background())
	defer stop()

	s, err := server.Open(ctx, cfg)
	if err != nil {
		return err
	}

	return daemon.Run(ctx, s, daemon.Func(func(ctx context.Context) error {
		select {
		case <-s.Ready():
			fmt.Println("ready")
		case <-ctx.Done():
		}

		return nil
	}))
}

// tail keeps the last bytes that are written to it.
type tail []byte

func (t *tail) Write(b []byte) (int, error) {
	const size = 2000

	*t = append(*t, b...)
	*t = (*t)[max(0, len(*t)-size):]

	return len(b), nil
}

// startSeparate starts a server in its own process.
func startSeparate(cfg server.Config) (running, error) {
	conf, err := json.Marshal(cfg)
	if err != nil {
		return running{}, err
	}

	cmd, err := testkit.SelfCommand(separateEnv, string(conf))
	if err != nil {
		return running{}, err
	}

	logFile, err := openLogFile()
	if err != nil {
		return running{}, err
	}

	// Only the end of the log is kept, as the cause of an exit.
	var logEnd tail

	cmd.Stderr = &logEnd
	if logFile != nil {
		defer logFile.Close()
		cmd.Stderr = logFile
	}

	out, err := cmd.StdoutPipe()
	if err != nil {
		return running{}, err
	}

	if err := cmd.Start(); err != nil {
		return running{}, err
	}

	ready := make(chan struct{})
	go func() {
		if _, err := bufio.NewReader(out).ReadString('\n'); err == nil {
			close(ready)
		}
	}()

	run := func(ctx context.Context) error {
		cancelStop := context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })
		defer cancelStop()

		if err := cmd.Wait(); err != nil {
			return fmt.Errorf("%w; its log ends with:\n%s", err, logEnd)
		}

		return nil
	}

	return running{run: run, ready: ready, process: cmd.Process}, nil
}
