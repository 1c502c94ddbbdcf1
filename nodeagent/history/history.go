// Package history keeps a week of a node's requests and resource usage on its disk, for plots and plans.
//
// Each step is appended to a journal and flushed, so a power cut loses only the step in progress. A second journal
// has the sums of five minutes. A read scans the files of its hours: there is no index. See decision 0119.
// A third journal has single containers and clients, by the hour. See decision 0137.
//
// Invariants:
//   - Damage loses the records that it touches, and never fails a read.
//   - Files are removed by their number and size, never by the clock, which may jump.
//   - Recording never waits for the disk. While that is full or slow, the newest steps are in memory.
package history

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

// Limits of the files. They shorten the history only from about 300 apps and routes that always have requests.
const (
	maxFineBytes   = 64 << 20
	maxCoarseBytes = 128 << 20
	maxHoursBytes  = 32 << 20
)

// Store keeps the history of one node. Use New.
// A step is the period that one record covers: 30 seconds in the fine journal, and five minutes in the coarse one.
type Store struct {
	fine, coarse, hours *journal
	reading             chan struct{} // admits one read, so that many clients cannot take the node's cores

	mu      sync.Mutex
	pending record // sum of the coarse step in progress
	hour    hour   // in progress
}

// New returns a Store with its files in dir. If dir is empty, it keeps some hours in memory.
func New(dir string) *Store {
	hours := newJournal(dir, "hours", time.Hour, series.Retention, maxHoursBytes)
	hours.isGrowing = true

	return &Store{
		hours:   hours,
		fine:    newJournal(dir, "fine", series.Step, series.FineRetention, maxFineBytes),
		coarse:  newJournal(dir, "coarse", series.CoarseStep, series.Retention, maxCoarseBytes),
		reading: make(chan struct{}, 1),
	}
}

// Recover adds up the coarse step in which the previous agent has ended. Without it, the week would lack the
// minutes before a crash. Call it before Record.
func (s *Store) Recover() {
	var pending record

	for payload := range s.fine.readLastFile() {
		// The nil filter keeps the entries of all apps and routes.
		step := decodeRecord(payload, nil)
		if end := series.RoundUp(step.end, series.CoarseStep); !end.Equal(pending.end) {
			pending = record{end: end}
		}

		pending.add(step)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.pending = pending
}

// Measurement is what a node has measured in one step.
type Measurement struct {
	Machine   api.MachineUsage
	Apps      map[series.Subject]series.Usage
	LacksApps bool           // the runtime was too slow to measure all pods
	Counts    *series.Counts // nil if the node has no edge

	Items map[series.Item]series.Figures // containers, and connections to services
}

// Record adds the step that has ended at end, which is a multiple of series.Step. Save makes it durable.
func (s *Store) Record(end time.Time, measured Measurement) {
	step := newRecord(end, measured)

	s.mu.Lock()
	defer s.mu.Unlock()

	if coarseEnd := series.RoundUp(end, series.CoarseStep); !coarseEnd.Equal(s.pending.end) {
		if s.pending.steps > 0 {
			s.coarse.add(s.pending.encode())
		}

		s.pending = record{end: coarseEnd}
	}

	s.pending.add(step)
	s.fine.add(step.encode())

	s.hour.add(end, measured)
	s.hours.add(s.hour.encode())
}

// Save writes the new steps, and removes the oldest files. After an error, the next call tries again. Only one
// call may run at a time.
func (s *Store) Save() error {
	// A sum comes first, because Recover cannot rebuild it once a later fine step is on the disk.
	return errors.Join(s.coarse.save(), s.fine.save(), s.hours.save())
}

// Query selects the numbers of a report.
type Query struct {
	Window series.Window // must be valid
	Since  time.Time     // steps that began earlier are left out

	Traffic series.Subject
	Usage   []series.Subject // apps whose usage is added up
	Machine bool
}

// Read returns the report for a query. It fails only if ctx ends.
func (s *Store) Read(ctx context.Context, query Query) (*series.Report, error) {
	select {
	case s.reading <- struct{}{}:
		defer func() { <-s.reading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	window := query.Window
	samples := s.readSamples(query)
	perPoint := len(samples) / window.Points
	report := &series.Report{}

	for i := range window.Points {
		report[i] = mergeSamples(samples[i*perPoint:][:perPoint])

		expected := int64(window.Step / series.Step)
		if i == window.Points-1 {
			expected = 1 // it may be in progress
		}

		report[i].Partial = report[i].Partial || report[i].Steps < expected
	}

	return report, nil
}

// readSamples returns a sample for each stored step in the window of a query.
func (s *Store) readSamples(query Query) []series.Sample {
	source := s.coarse
	if query.Window.Step == series.Step {
		source = s.fine
	}

	// The window has the clock of a server, so it may begin between two steps.
	start := query.Window.Start().Round(source.step)
	samples := make([]series.Sample, query.Window.Points*int(query.Window.Step/source.step))
	end := start.Add(time.Duration(len(samples)) * source.step)
	selected := newSelection(query)

	put := func(step record) {
		began := step.end.Add(-source.step)
		if began.Before(start) || began.Before(query.Since) || step.end.After(end) {
			return
		}

		// A step is there twice after the clock was set back, or a write was repeated. Adding both would show a burst.
		// The copy that sums up more fine steps wins.
		if sample := &samples[began.Sub(start)/source.step]; step.steps >= sample.Steps {
			*sample = step.toSample(selected)
		}
	}

	if source == s.coarse {
		s.mu.Lock()
		put(s.pending)
		s.mu.Unlock()
	}

	for payload := range source.read(start, end) {
		put(decodeRecord(payload, selected.has))
	}

	return samples
}

// mergeSamples returns one sample for consecutive ones, with the average instead of the sum of their CPU use.
func mergeSamples(samples []series.Sample) (merged series.Sample) {
	for _, sample := range samples {
		merged.Steps += sample.Steps
		merged.Machine = mergeMachine(merged.Machine, sample.Machine)
		merged.Usage = mergeUsage(merged.Usage, sample.Usage)
		merged.Partial = merged.Partial || sample.Partial

		if merged.Traffic == nil {
			merged.Traffic = sample.Traffic
		} else if sample.Traffic != nil {
			merged.Traffic.Add(sample.Traffic)
		}
	}

	merged.Machine.CPU /= max(1, merged.Steps)
	merged.Usage.CPU /= max(1, merged.Steps)

	return merged
}
