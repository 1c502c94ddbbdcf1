//go:build linux

package supervisor

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMain lets the test program run as the child of TestChildIsRestarted, or as a shim.
func TestMain(m *testing.M) {
	testkit.Isolate()

	if len(os.Args) == 3 && os.Args[1] == "test-child" {
		os.Exit(runTestChild(os.Args[2]))
	}

	if len(os.Args) == 2 && os.Args[1] == "test-shim" {
		time.Sleep(10 * time.Minute)
		return
	}

	testkit.Main(m, "gopkg.in/natefinch/lumberjack%2ev2.(*Logger).millRun")
}

// runTestChild appends its settings to a file. It exits, except for the third time.
func runTestChild(path string) int {
	in, err := io.ReadAll(os.Stdin)
	if err != nil {
		return 3
	}

	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return 3
	}

	fmt.Fprintf(f, "%s\n", in)
	f.Close()

	if b, _ := os.ReadFile(path); bytes.Count(b, []byte("\n")) < 3 {
		return 1
	}

	time.Sleep(testkit.Timeout)

	return 0
}

// A child that exits is restarted with its settings, and ends with its supervisor.
func TestChildIsRestarted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "starts")
	var out syncBuffer
	c := &child{
		name:  "test",
		args:  []string{"test-child", path},
		stdin: []byte("settings"),
		log:   hclog.New(&hclog.LoggerOptions{Output: &out}),
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()

	testkit.Eventually(t, "the child has started three times with its settings", func() bool {
		starts, _ := os.ReadFile(path) // missing before the first start
		return string(starts) == "settings\nsettings\nsettings\n"
	})
	cancel()

	if err := testkit.Receive(t, "the child ends", done); err != nil {
		t.Error(err)
	}

	got := out.String()
	if strings.Count(got, "child process exited; restarting it") != 2 || !strings.Contains(got, "exit status 1") {
		t.Errorf("log = %s, want two restarts after exit status 1", got)
	}
}

type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.b.Write(b)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.b.String()
}
