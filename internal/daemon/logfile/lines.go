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
		// Since applies to the joined lines below. Read would drop the first parts of a line that began before it.
		records := q
		records.Since = time.Time{}

		unfinished := map[string][]Line{} // by stream

		send := func(parts []Line) bool {
			line := joinParts(parts)
			return line.At.Before(q.Since) || yield(line, nil)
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
