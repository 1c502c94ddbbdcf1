//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// runProfiled runs a phase, and saves profiles of the first server if -profiles is set. The API needs the duration of
// a CPU profile in advance, so a phase has many short ones. `go tool pprof busy-cpu-*` adds them up.
func (c *cluster) runProfiled(ctx context.Context, p phase) error {
	if c.profiles == "" {
		return p.measure(c, ctx)
	}

	if err := os.MkdirAll(c.profiles, 0o755); err != nil {
		return err
	}

	stop := runInBackground(ctx, func(measuring context.Context) {
		for i := 0; measuring.Err() == nil; i++ {
			if c.saveProfile(ctx, "cpu", fmt.Sprintf("%s-cpu-%03d", p.name, i)) != nil {
				time.Sleep(100 * time.Millisecond) // the server restarts
			}
		}
	})
	defer stop()

	return errors.Join(p.measure(c, ctx), c.saveProfile(ctx, "heap", p.name+"-heap"))
}

func (c *cluster) saveProfile(ctx context.Context, kind, name string) error {
	profile, err := c.readBody(ctx, client.Request{Method: http.MethodGet, Path: "/v1/servers/s1/profile?type=" + kind})
	if err != nil {
		return err
	}

	return os.WriteFile(filepath.Join(c.profiles, name+".pprof"), profile, 0o644)
}
