package monitoring

import (
	"bufio"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// sampler sends a sample of a metric. labels has names and values in turn.
type sampler func(value float64, labels ...string)

// metric is a metric of objects of type T.
type metric[T any] struct {
	name, help string
	sample     func(o T, send sampler)
}

// writeMetrics writes the metrics of objects in the text format of Prometheus. identify returns the
// labels that all metrics of an object have. Each metric is written for all objects before the next
// one, as the format requires, so no metric has to be kept in memory.
// identify must return at least one label, because the closing brace replaces the comma after the last label.
func writeMetrics[T any](out *bufio.Writer, objects []T, identify func(T) []string, metrics []metric[T]) {
	line := make([]byte, 0, 512)

	identities := make([]string, len(objects))
	for i, o := range objects {
		identities[i] = string(appendLabels(line, identify(o)))
	}

	for _, m := range metrics {
		kind := "gauge"
		if strings.HasSuffix(m.name, "_total") {
			kind = "counter"
		}

		// out keeps its first error, and Flush returns it.
		_, _ = out.WriteString("# HELP " + m.name + " " + m.help + "\n# TYPE " + m.name + " " + kind + "\n")

		var identity string

		send := func(value float64, labels ...string) {
			line = append(line[:0], m.name...)
			line = append(line, '{')
			line = append(line, identity...)
			line = appendLabels(line, labels)
			line = append(line[:len(line)-1], "} "...) // replaces the last comma
			line = strconv.AppendFloat(line, value, 'g', -1, 64)
			line = append(line, '\n')

			_, _ = out.Write(line)
		}

		for i, o := range objects {
			identity = identities[i]

			m.sample(o, send)
		}
	}
}

var escapeLabel = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

func appendLabels(line []byte, labels []string) []byte {
	for pair := range slices.Chunk(labels, 2) {
		line = append(line, pair[0]...)
		line = append(line, `="`...)
		line = append(line, escapeLabel.Replace(pair[1])...)
		line = append(line, `",`...)
	}

	return line
}

var notInLabelName = regexp.MustCompile(`[^A-Za-z0-9_]`)

// formatLabels returns the labels of an object as labels of Prometheus. Characters that these cannot
// have become underscores. If two labels then have the same name, only the first one is returned.
func formatLabels(prefix string, labels map[string]string) (pairs []string) {
	seen := map[string]bool{}
	for _, key := range sortedKeys(labels) {
		name := prefix + notInLabelName.ReplaceAllString(key, "_")
		if !seen[name] {
			seen[name] = true
			pairs = append(pairs, name, labels[key])
		}
	}

	return pairs
}

// number returns 1 for true, and 0 for false.
func number(b bool) float64 {
	if b {
		return 1
	}

	return 0
}

// sendTime sends a time as Unix time, unless it is zero.
func sendTime(send sampler, t time.Time) {
	if !t.IsZero() {
		send(float64(t.Unix()))
	}
}
