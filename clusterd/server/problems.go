package server

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

const (
	// problemInterval is the precision of the start and end of problems.
	problemInterval = 10 * time.Second

	// lastRunFile in the data directory has a lastRun. Its modification time is when the server last ran: setting
	// that needs no free space, and no write to the store.
	lastRunFile = "last-run.json"
	// minDowntime is the downtime from which a clean restart counts as a problem. An upgrade takes less.
	minDowntime = time.Minute
)

// recordProblems keeps the history of problems until ctx ends. Only the leader runs it.
// fence is the leader's fencing token, which the writes carry.
func (s *Server) recordProblems(ctx context.Context, fence int64) error {
	for wait.Sleep(ctx, problemInterval) == nil {
		report, err := s.api.CurrentProblems().ListProblems(ctx)
		if err == nil {
			err = s.api.Problems(fence).Record(ctx, report)
		}

		if err != nil && ctx.Err() == nil {
			s.log.Warn("problems not recorded, retrying", "error", err)
		}
	}

	return nil
}

// lastRun is what a server leaves for its next start.
type lastRun struct {
	BootID     string `json:"boot_id"`
	HasStopped bool   `json:"has_stopped"` // it has shut down cleanly
}

// recordDowntime adds the downtime before this start to the history of problems. No leader could record it if this is
// the only server, or if all were down at once. It then keeps lastRunFile up to date until ctx ends.
func (s *Server) recordDowntime(ctx context.Context) error {
	path := filepath.Join(s.cfg.DataDir, lastRunFile)
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // only Linux has one
	run := lastRun{BootID: strings.TrimSpace(string(boot))}
	startedAt := api.Now()

	// The file stays as it is until the record is stored, so that another crash does not lose the downtime.
	if p := findDowntime(path, run.BootID, startedAt); p != nil {
		p.Object = api.Servers.Ref("", s.cfg.Name)

		for {
			err := s.api.Problems(0).RecordEnded(ctx, *p, startedAt) // 0: no fencing, as any server may write this
			if err == nil {
				break
			}

			s.log.Debug("downtime not recorded, retrying", "error", err)

			if wait.Sleep(ctx, time.Second) != nil {
				return nil
			}
		}
	}

	s.saveLastRun(path, run)

	for wait.SleepUntilTick(ctx, problemInterval) == nil {
		if err := os.Chtimes(path, time.Time{}, time.Now()); err != nil {
			s.saveLastRun(path, run)
		}
	}

	run.HasStopped = true
	s.saveLastRun(path, run)

	return nil
}

func (s *Server) saveLastRun(path string, run lastRun) {
	data, _ := json.Marshal(run) // a string and a boolean cannot fail
	if err := atomicfile.Write(path, data); err != nil {
		s.log.Warn("time of the last run not saved", "error", err)
	}
}

// findDowntime returns the problem since the run in a file. It returns nil if there was none, or if that is unknown.
func findDowntime(path, bootID string, now time.Time) *api.Finding {
	info, err := os.Stat(path)
	if err != nil {
		return nil
	}

	var last lastRun
	if data, err := os.ReadFile(path); err != nil || json.Unmarshal(data, &last) != nil {
		return nil
	}

	p := &api.Finding{Reason: api.ReasonServerDown, Since: info.ModTime().UTC().Truncate(time.Millisecond)}

	switch hasRebooted := last.BootID != bootID; {
	case hasRebooted && last.HasStopped:
		p.Message = "is down: its machine was shut down or rebooted"
	case hasRebooted:
		p.Message = "is down: its machine has crashed or lost power"
	case !last.HasStopped:
		p.Message = "is down: its process has crashed or was killed"
	case now.Sub(p.Since) >= minDowntime:
		p.Message = "is down: its process has stopped"
	default:
		return nil
	}

	return p
}
