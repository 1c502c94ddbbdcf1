package importer

import (
	"fmt"
	"slices"
	"strings"
)

// GroupFindings joins the findings that have the same message about the same key into the first of them,
// which then lists the places of the others. Call it after Finish, for formats that repeat themselves much.
func (r *Result) GroupFindings() {
	type topic struct{ key, message string }

	var (
		grouped []Finding
		places  [][]string // of the other findings of each group
	)

	indexes := map[topic]int{}

	for _, f := range r.Findings() {
		key := strings.TrimRight(f.Key[strings.LastIndex(f.Key, ".")+1:], "[0123456789]")

		i, exists := indexes[topic{key, f.Message}]
		if !exists {
			indexes[topic{key, f.Message}] = len(grouped)
			grouped = append(grouped, f)
			places = append(places, nil)

			continue
		}

		file := f.File
		if file == grouped[i].File {
			file = ""
		}

		places[i] = append(places[i], strings.TrimPrefix(fmt.Sprintf("%s:%d", file, f.Line), ":"))
	}

	for i := range grouped {
		if len(places[i]) > 0 {
			grouped[i].Message += " (also at " + strings.Join(slices.Compact(places[i]), ", ") + ")"
		}
	}

	r.findings = grouped
}
