package series

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
	"unique"
)

const (
	// maxSubjects is how many apps and routes with requests a step keeps. That bounds a Store to 37 MB.
	maxSubjects      = 2000
	maxSubjectLength = 200
	// maxPeriod is the longest period of Counts that is taken for one step. The edge also counts while its agent
	// is stopped, and those requests would look like a burst.
	maxPeriod = Step * 3 / 2
)

// Store keeps the last hour of one node. The zero value is ready to use.
type Store struct {
	mu    sync.Mutex
	steps []recordedStep // oldest first
}

// recordedStep has lists instead of maps, which need a third more memory. Reads are rare.
type recordedStep struct {
	end     time.Time
	usage   []entry[Usage]
	traffic []entry[Traffic]

	hasEdge      bool
	lacksTraffic bool // subjects without an entry may have had requests
	isLost       bool // those with an entry may have had more
}

type entry[T any] struct {
	subject unique.Handle[Subject]
	value   T
}

// Record adds the step that has ended at end, which is a multiple of Step. counts is nil if the node has no edge.
func (s *Store) Record(end time.Time, usage map[Subject]Usage, counts *Counts) {
	step := recordedStep{end: end, usage: listEntries(usage, slices.Collect(maps.Keys(usage)))}

	if counts != nil {
		subjects := selectSubjects(counts)
		step.hasEdge = true
		step.traffic = listEntries(counts.Traffic, subjects)
		step.lacksTraffic = len(subjects) < len(counts.Traffic) || counts.Period > maxPeriod || counts.IsLost
		step.isLost = counts.IsLost
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	// The clock of a server may be a step behind. Steps can be in the future after this clock was set back.
	s.steps = slices.DeleteFunc(s.steps, func(other recordedStep) bool {
		return end.Sub(other.end) > Steps*Step || !other.end.Before(end)
	})
	s.steps = append(s.steps, step)
}

// selectSubjects returns the subjects whose traffic is kept: those with the most requests.
func selectSubjects(counts *Counts) []Subject {
	if counts.Period > maxPeriod {
		return nil
	}

	subjects := slices.SortedFunc(maps.Keys(counts.Traffic), func(a, b Subject) int {
		return cmp.Compare(counts.Traffic[b].Requests, counts.Traffic[a].Requests)
	})
	subjects = slices.DeleteFunc(subjects, func(subject Subject) bool { return len(subject) > maxSubjectLength })

	return subjects[:min(len(subjects), maxSubjects)]
}

func listEntries[T any](values map[Subject]T, subjects []Subject) []entry[T] {
	entries := make([]entry[T], len(subjects))
	for i, subject := range subjects {
		entries[i] = entry[T]{subject: unique.Make(subject), value: values[subject]}
	}

	return entries
}

// Query selects the numbers of a Report.
type Query struct {
	Traffic Subject
	Usage   []Subject // apps whose usage is added up
	End     time.Time // of the last step, a multiple of Step
}

// Read returns the hour up to the end of the query.
func (s *Store) Read(query Query) *Report {
	subject := unique.Make(query.Traffic)

	apps := map[unique.Handle[Subject]]bool{}
	for _, app := range query.Usage {
		apps[unique.Make(app)] = true
	}

	report := &Report{}
	for i := range report {
		report[i].Partial = true
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, step := range s.steps {
		if age := query.End.Sub(step.end) / Step; 0 <= age && age < Steps {
			report[Steps-1-age] = step.read(subject, apps)
		}
	}

	return report
}

func (r recordedStep) read(subject unique.Handle[Subject], apps map[unique.Handle[Subject]]bool) (sample Sample) {
	for _, e := range r.usage {
		if apps[e.subject] {
			sample.Usage = sample.Usage.Plus(e.value)
		}
	}

	switch i := slices.IndexFunc(r.traffic, func(e entry[Traffic]) bool { return e.subject == subject }); {
	case i >= 0:
		sample.Traffic = new(r.traffic[i].value)
		sample.Partial = r.isLost
	case r.lacksTraffic:
		sample.Partial = true
	case r.hasEdge:
		sample.Traffic = &Traffic{}
	}

	return sample
}
