package history

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

// A step is one interval of measurement, see series.Step. A subject is an app or a route. The edge is the node's
// ingress proxy, which counts the requests.

const (
	// maxSubjects is how many apps and routes with requests a step keeps.
	maxSubjects = 2000
	// maxEntries limits a record of several steps, each of which may have other subjects. It exceeds maxSubjects to
	// leave room for apps without requests.
	maxEntries = maxSubjects + 500
	// maxPeriod is the longest period of counts that is taken for one step. The edge also counts while its agent
	// is stopped, and those requests would look like a burst.
	maxPeriod = series.Step * 3 / 2
)

// Flags of a record. hasEdge means that the node has counted requests, and lacksUsage that the resource usage of apps
// is missing.
const (
	hasEdge       = 1 << iota
	lacksEntries  // entries were dropped, so a subject that shows no requests may have had some
	lacksRequests // counts were lost, so any subject may have had more requests than it shows
	lacksUsage
)

// key is the hash of a subject, so that long names cost no more. It is too long for a team to find a name with the
// key of another team's app.
type key [keySize]byte

const keySize = 12

func hashSubject(subject series.Subject) key {
	sum := sha256.Sum256([]byte(subject))
	return key(sum[:])
}

// record has the numbers of one or more steps. Its CPU values are sums over these steps.
type record struct {
	end     time.Time
	steps   int64
	flags   int64
	machine api.MachineUsage
	entries map[key]entry
}

type entry struct {
	usage   series.Usage
	traffic series.Traffic
}

func newRecord(end time.Time, measured Measurement) record {
	r := record{end: end, steps: 1, machine: measured.Machine, entries: map[key]entry{}}
	for app, usage := range measured.Apps {
		r.addEntry(hashSubject(app), entry{usage: usage})
	}

	if measured.LacksApps {
		r.flags |= lacksUsage
	}

	counts := measured.Counts
	if counts == nil {
		return r
	}

	subjects := selectSubjects(counts)
	for _, subject := range subjects {
		r.addEntry(hashSubject(subject), entry{traffic: counts.Traffic[subject]})
	}

	r.flags |= hasEdge

	switch {
	case counts.IsLost || counts.Period > maxPeriod:
		r.flags |= lacksEntries | lacksRequests
	case len(subjects) < len(counts.Traffic):
		r.flags |= lacksEntries
	}

	return r
}

// selectSubjects returns the subjects whose traffic is kept: those with the most requests.
func selectSubjects(counts *series.Counts) []series.Subject {
	if counts.Period > maxPeriod {
		return nil
	}

	subjects := slices.SortedFunc(maps.Keys(counts.Traffic), func(a, b series.Subject) int {
		return cmp.Compare(counts.Traffic[b].Requests, counts.Traffic[a].Requests)
	})

	return subjects[:min(len(subjects), maxSubjects)]
}

// add adds the numbers of another step.
func (r *record) add(step record) {
	if r.entries == nil {
		r.entries = map[key]entry{}
	}

	r.steps += step.steps
	r.flags |= step.flags
	r.machine = mergeMachine(r.machine, step.machine)

	for k, e := range step.entries {
		r.addEntry(k, e)
	}
}

func (r *record) addEntry(k key, e entry) {
	sum, isKnown := r.entries[k]
	if !isKnown && len(r.entries) >= maxEntries {
		r.flags |= lacksEntries
		return
	}

	sum.usage = mergeUsage(sum.usage, e.usage)
	sum.traffic.Add(&e.traffic)
	r.entries[k] = sum
}

// mergeUsage combines two steps. It keeps the highest memory, because an average would hide the peak before a kill.
func mergeUsage(a, b series.Usage) series.Usage {
	return series.Usage{Pods: max(a.Pods, b.Pods), CPU: a.CPU + b.CPU, Memory: max(a.Memory, b.Memory)}
}

func mergeMachine(a, b api.MachineUsage) api.MachineUsage {
	return api.MachineUsage{CPU: a.CPU + b.CPU, Memory: max(a.Memory, b.Memory), Disk: max(a.Disk, b.Disk)}
}

// selection has the subjects of a query as keys.
type selection struct {
	traffic   key
	usage     map[key]bool
	isMachine bool
}

func newSelection(query Query) selection {
	s := selection{traffic: hashSubject(query.Traffic), usage: map[key]bool{}, isMachine: query.Machine}
	for _, app := range query.Usage {
		s.usage[hashSubject(app)] = true
	}

	return s
}

func (s selection) has(k key) bool { return k == s.traffic || s.usage[k] }

func (r *record) toSample(selected selection) series.Sample {
	if selected.isMachine {
		return series.Sample{Steps: r.steps, Machine: r.machine}
	}

	sample := series.Sample{Steps: r.steps, Partial: r.flags&(lacksUsage|lacksRequests) != 0}
	for app := range selected.usage {
		sample.Usage = sample.Usage.Plus(r.entries[app].usage)
	}

	switch traffic := r.entries[selected.traffic].traffic; {
	case traffic.Requests == 0 && r.flags&lacksEntries != 0:
		// The subject's entry may have been dropped, so its traffic is unknown and must not be shown as zero.
		sample.Partial = true
	case r.flags&hasEdge != 0:
		// Only a node that has counted requests reports traffic, so that zero differs from not measured.
		sample.Traffic = &traffic
	}

	return sample
}

// encode returns the record as varints. Each entry has its key, a byte with its length, and its numbers without
// the zeros at their end. These are at most 3×10 + 35×5 bytes, so one byte holds their length.
func (r *record) encode() []byte {
	data := appendNumbers(nil, r.end.Unix(), r.steps, r.flags, r.machine.CPU, r.machine.Memory, r.machine.Disk)

	var body []byte

	for k, e := range r.entries {
		t := e.traffic
		body = appendNumbers(body[:0], e.usage.Pods, e.usage.CPU, e.usage.Memory)
		body = appendNumbers(body, t.Requests, t.ClientErrors, t.ServerErrors)
		body = appendNumbers(body, t.Latency[:]...)

		for len(body) > 0 && body[len(body)-1] == 0 {
			body = body[:len(body)-1]
		}

		data = append(data, k[:]...)
		data = append(data, byte(len(body)))
		data = append(data, body...)
	}

	return data
}

// decodeRecord returns a record with the entries that isWanted accepts, or with all if it is nil. It tolerates
// truncated data: missing numbers are zero.
func decodeRecord(data numbers, isWanted func(key) bool) record {
	r := record{
		end:     time.Unix(data.next(), 0),
		steps:   data.next(),
		flags:   data.next(),
		machine: api.MachineUsage{CPU: data.next(), Memory: data.next(), Disk: data.next()},
		entries: map[key]entry{},
	}

	for len(data) > keySize {
		k := key(data)
		end := min(len(data), keySize+1+int(data[keySize]))

		if isWanted == nil || isWanted(k) {
			r.addEntry(k, decodeEntry(data[keySize+1:end]))
		}

		data = data[end:]
	}

	return r
}

// decodeEnd returns the end of an encoded record.
func decodeEnd(data numbers) time.Time { return time.Unix(data.next(), 0) }

func decodeEntry(data numbers) (e entry) {
	e.usage = series.Usage{Pods: data.next(), CPU: data.next(), Memory: data.next()}
	e.traffic.Requests = uint32(data.next())
	e.traffic.ClientErrors = uint32(data.next())
	e.traffic.ServerErrors = uint32(data.next())

	for i := range e.traffic.Latency {
		e.traffic.Latency[i] = uint32(data.next())
	}

	return e
}

func appendNumbers[N int64 | uint32](data []byte, values ...N) []byte {
	for _, value := range values {
		data = binary.AppendUvarint(data, uint64(value))
	}

	return data
}

// numbers is a sequence of varints.
type numbers []byte

// next removes and returns the first number, or returns 0 if there is none.
func (n *numbers) next() int64 {
	value, size := binary.Uvarint(*n)
	*n = (*n)[max(0, size):]

	return int64(value)
}
