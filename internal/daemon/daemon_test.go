package daemon

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func runUntilCanceled(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestFirstErrorStopsAllAndWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slowEnd := false

		err := Run(t.Context(),
			Func(runUntilCanceled),
			WithName("gossip", Func(func(context.Context) error {
				time.Sleep(time.Second)
				return errors.New("port taken")
			})),
			Func(func(ctx context.Context) error {
				<-ctx.Done()
				time.Sleep(time.Minute)
				slowEnd = true

				return errors.New("later")
			}),
			Func(func(context.Context) error { return nil }), // ending early does not stop the others
		)
		if err == nil || err.Error() != "gossip: port taken" {
			t.Errorf("got %v, want gossip: port taken", err)
		}

		if !slowEnd {
			t.Error("Run did not wait for a slow task")
		}
	})
}

func TestCancelIsNoError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if err := Run(ctx, WithName("a", Func(runUntilCanceled)), Func(runUntilCanceled)); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestSignalsCancel(t *testing.T) {
	ctx, stop := WithSignals(t.Context())
	defer stop()

	if err := syscall.Kill(syscall.Getpid(), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}

	testkit.Receive(t, "the signal cancels the context", ctx.Done())
}

func TestLogConfig(t *testing.T) {
	var c LogConfig
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	c.Register(fs)

	if err := fs.Parse([]string{"-log-level", "debug", "-log-format", "json"}); err != nil {
		t.Fatal(err)
	}

	var out bytes.Buffer

	log, err := c.New("clusterd", &out)
	if err != nil {
		t.Fatal(err)
	}

	log.Debug("plan", "ref", "app/shop/web")

	if !strings.Contains(out.String(), `"ref":"app/shop/web"`) {
		t.Errorf("logged %s, want JSON with the field ref", &out)
	}

	for _, bad := range []LogConfig{{Level: "loud"}, {Format: "xml"}} {
		if _, err := bad.New("", &out); err == nil || !strings.Contains(err.Error(), "must be ") {
			t.Errorf("%+v: got %v, want an error with the valid values", bad, err)
		}
	}
}

func TestMetrics(t *testing.T) {
	w := httptest.NewRecorder()
	MetricsHandler(NewMetrics()).ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))

	for _, want := range []string{"go_goroutines", "process_resident_memory_bytes", `clusterd_build_info{version="`} {
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("the metrics do not contain %s", want)
		}
	}
}

func TestDependencyStopsLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stopped := make(chan string, 2)
		newTask := func(name string, cleanup time.Duration) Func {
			return func(ctx context.Context) error {
				<-ctx.Done()
				time.Sleep(cleanup)
				stopped <- name

				return nil
			}
		}

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)

		if err := WithDependency(newTask("agent", time.Second), newTask("containerd", 0)).Run(ctx); err != nil {
			t.Fatal(err)
		}

		if first := <-stopped; first != "agent" {
			t.Errorf("%s stopped first, want agent", first)
		}
	})
}
