package history

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

// hour has the figures of containers and clients that one agent has measured in one hour. After a restart, the next
// agent begins another record of that hour, and a read adds up both.
type hour struct {
	end, first time.Time // of the hour, and of the first step. Together they identify the record
	steps      int64
	items      map[series.Item]hourEntry
}

type hourEntry struct {
	series.Figures
	last time.Time // end of the last step
}

// add adds the step that has ended at end. A step of another hour begins a new record.
func (h *hour) add(end time.Time, measured Measurement) {
	if hourEnd := series.RoundUp(end, time.Hour); !hourEnd.Equal(h.end) {
		*h = hour{end: hourEnd, first: end, items: map[series.Item]hourEntry{}}
	}

	h.steps++

	add := func(item series.Item, figures series.Figures) {
		if sum, isKnown := h.items[item]; isKnown || len(h.items) < maxEntries {
			h.items[item] = hourEntry{Figures: sum.Plus(figures), last: end}
		}
	}

	for item, figures := range measured.Items {
		add(item, figures)
	}

	for _, visit := range api.Deref(measured.Counts).Visits {
		add(visit.Item, series.Figures{Requests: visit.Requests})
	}
}

// encode returns the record as varints. Each entry has its length first, so that a later build can append numbers, and
// then its namespace, so that a read can skip those of others.
func (h *hour) encode() []byte {
	data := appendNumbers(nil, h.end.Unix(), h.first.Unix(), h.steps)

	var body []byte

	for item, e := range h.items {
		object, client := item.Object, item.Client
		body = body[:0]

		for _, text := range []string{
			object.Namespace, object.Kind, object.Name, item.Container, client.Namespace, client.Kind, client.Name,
		} {
			body = appendField(body, []byte(text))
		}

		body = appendNumbers(body, item.Born, h.end.Unix()-e.last.Unix(),
			e.Steps, e.CPU, e.Memory, e.PeakCPU, e.PeakMemory, e.Requests, e.Connections)
		data = appendField(data, body)
	}

	return data
}

// decodeHourEntry returns an entry of the hour with an end. Missing numbers are zero.
func decodeHourEntry(data numbers, end time.Time) (item series.Item, e hourEntry) {
	text := func() string { return string(data.nextField()) }

	item.Object = api.Ref{Namespace: text(), Kind: text(), Name: text()}
	item.Container = text()
	item.Client = api.Ref{Namespace: text(), Kind: text(), Name: text()}
	item.Born = data.next()

	e.last = end.Add(-time.Duration(data.next()) * time.Second)
	e.Figures = series.Figures{
		Steps:       data.next(),
		CPU:         data.next(),
		Memory:      data.next(),
		PeakCPU:     data.next(),
		PeakMemory:  data.next(),
		Requests:    data.next(),
		Connections: data.next(),
	}

	return item, e
}

func appendField(data, field []byte) []byte {
	return append(binary.AppendUvarint(data, uint64(len(field))), field...)
}

// nextField removes and returns the bytes that follow their length. A damaged length takes all the rest.
func (n *numbers) nextField() numbers {
	length := uint64(n.next())
	if length > uint64(len(*n)) {
		length = uint64(len(*n))
	}

	field := (*n)[:length]
	*n = (*n)[length:]

	return field
}

// Summarize returns the summary for a query, whose Hours must be valid. It fails only if ctx ends.
func (s *Store) Summarize(ctx context.Context, query series.SummaryQuery, now time.Time) (*series.Summary, error) {
	select {
	case s.reading <- struct{}{}:
		defer func() { <-s.reading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	start := now.Add(-query.Age).Round(time.Hour)
	summary := &series.Summary{Steps: make([]int64, query.Hours)}
	containers := containerSums{query: query, byItem: map[series.Item]*containerSum{}}
	clients := map[series.Item]hourEntry{}

	for payload := range s.hours.read(start, start.Add(time.Duration(query.Hours)*time.Hour)) {
		data := numbers(payload)
		end := time.Unix(data.next(), 0)
		data.next() // the first step

		index := int(end.Sub(start)/time.Hour) - 1
		if index < 0 || index >= query.Hours {
			continue
		}

		summary.Steps[index] += data.next()

		for encoded := data.nextField(); len(encoded) > 0; encoded = data.nextField() {
			if peeked := encoded; query.Namespace != "" && string(peeked.nextField()) != query.Namespace {
				continue
			}

			switch item, e := decodeHourEntry(encoded, end); {
			case item.Container != "":
				containers.add(item, index, e.Figures)
			case index >= query.Hours-series.ClientHours:
				sum := clients[item]
				if e.last.After(sum.last) {
					sum.last = e.last
				}

				clients[item] = hourEntry{Figures: sum.Plus(e.Figures), last: sum.last}
			}
		}
	}

	for item, sum := range containers.byItem {
		summary.Containers = append(summary.Containers, sum.summarize(item))
	}

	for item, e := range clients {
		summary.Clients = append(summary.Clients,
			series.ClientSummary{Item: item, Requests: e.Requests, Connections: e.Connections, Age: now.Sub(e.last)})
	}

	return summary, nil
}

// containerSums adds up the containers of all pods of each app and job.
type containerSums struct {
	query  series.SummaryQuery
	byItem map[series.Item]*containerSum // without Born
}

type containerSum struct {
	hours               []series.Figures
	peakCPU, peakMemory series.Peak

	created, namespaceCreated int64 // from the query
}

func (c containerSums) add(item series.Item, index int, figures series.Figures) {
	born := item.Born
	item.Born = 0

	sum := c.ensure(item)
	if born < sum.namespaceCreated {
		return
	}

	if born < sum.created {
		sum = c.ensure(series.Item{Object: api.Ref{Namespace: item.Object.Namespace}})
	}

	sum.hours[index] = sum.hours[index].Plus(figures)
	sum.peakCPU = sum.peakCPU.Max(series.Peak{Value: figures.PeakCPU / 1000, Hour: index})
	sum.peakMemory = sum.peakMemory.Max(series.Peak{Value: figures.PeakMemory, Hour: index})
}

func (c containerSums) ensure(item series.Item) *containerSum {
	sum := c.byItem[item]
	if sum == nil {
		sum = &containerSum{
			hours:            make([]series.Figures, c.query.Hours),
			created:          c.query.Created[item.Object.String()],
			namespaceCreated: c.query.Created[api.Namespaces.Ref("", item.Object.Namespace).String()],
		}
		c.byItem[item] = sum
	}

	return sum
}

// summarize leaves out the hours before the first pod and after the last one.
func (s *containerSum) summarize(item series.Item) series.ContainerSummary {
	summary := series.ContainerSummary{
		Item:       item,
		First:      max(0, slices.IndexFunc(s.hours, func(f series.Figures) bool { return f.Steps > 0 })),
		PeakCPU:    s.peakCPU,
		PeakMemory: s.peakMemory,
	}

	hours := s.hours[summary.First:]
	for len(hours) > 0 && hours[len(hours)-1].Steps == 0 {
		hours = hours[:len(hours)-1]
	}

	for _, f := range hours {
		summary.Steps = append(summary.Steps, f.Steps)
		summary.MilliCPU = append(summary.MilliCPU, f.CPU/1000)
		summary.MiB = append(summary.MiB, f.Memory>>20)
	}

	return summary
}
