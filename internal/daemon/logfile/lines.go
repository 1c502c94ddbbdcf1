package logfile

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"
)

// maxJoined is the length in bytes from which ReadLines yields a line in parts.
const maxJoined = 1 << 20

// ReadLines is like Read, but joins the parts of each line, so that neither q.Since nor a line of the other
// stream cuts it. A line has the time of its last part. Only a line above maxJoined, and an unfinished one at
// the end of the log, is Partial.
func ReadLines(ctx context.Context, path string, q Query) iter.Seq2[Line, error] {
	return func(yield func(Line, error) bool) {
		q := q

		// The last selected lines need not be among the last lines of the file.
		if q.IsSelected != nil && q.Tail > 0 {
			q.Since = findSelectedTail(ctx, path, q)
			q.Tail = 0
		}

		// Since applies to the joined lines below. Read would drop the first parts of a line that began before it.
		records := q
		records.Since = time.Time{}

		unfinished := map[string][]Line{} // by stream

		send := func(parts []Line) bool {
			line := joinParts(parts)
			if line.At.Before(q.Since) {
				return true
			}

			if q.IsSelected != nil {
				if !q.IsSelected(line) {
					return true
				}

				line.Partial = false // its other parts may not be selected
			}

			return yield(line, nil)
		}

		for record, err := range Read(ctx, path, records) {
			if err != nil {
				yield(Line{}, err)
				return
			}

			parts := append(unfinished[record.Stream], record)
			if record.Partial && len(parts)*MaxLine < maxJoined {
				unfinished[record.Stream] = parts
				continue
			}

			delete(unfinished, record.Stream)

			if !send(parts) {
				return
			}
		}

		for _, stream := range slices.Sorted(maps.Keys(unfinished)) {
			if !send(unfinished[stream]) {
				return
			}
		}
	}
}

// findSelectedTail returns the time since which a log has q.Tail selected lines.
func findSelectedTail(ctx context.Context, path string, q Query) time.Time {
	// times is a sliding window over the last q.Tail selected lines. If there are fewer, q.Since stays first.
	times := []time.Time{q.Since}

	for line, err := range ReadLines(ctx, path, Query{Since: q.Since, Until: q.Until, IsSelected: q.IsSelected}) {
		// An error ends the lines. It is dropped, because the caller then reads the same log again.
		if err == nil {
			times = append(times[max(0, len(times)-q.Tail+1):], line.At)
		}
	}

	return times[0]
}

// joinParts returns the last record with the text of all.
func joinParts(parts []Line) Line {
	line := parts[len(parts)-1]
	if len(parts) == 1 {
		return line
	}

	var text strings.Builder
	for _, part := range parts {
		text.WriteString(part.Text)
	}

	line.Text = text.String()

	return line
}
