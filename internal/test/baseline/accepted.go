package baseline

import (
	"fmt"
	"regexp"
	"strings"
)

const acceptedFile = "accepted-breaks.txt"

// acceptedBreaks is the content of acceptedFile, whose first lines describe the format.
type acceptedBreaks struct {
	reports map[string]bool
	edits   []edit
}

// edit does an upgrade step in a file, as its user would.
type edit struct {
	pattern     *regexp.Regexp
	replacement []byte
}

// upgradeSteps matches a section "Upgrade steps" of the changelog, up to the next heading of its level or above.
var upgradeSteps = regexp.MustCompile(`(?ms)^### Upgrade steps\n(.*?)(?:^###? |\z)`)

func parseAcceptedBreaks(text, changelog string) (acceptedBreaks, error) {
	var steps string
	for _, section := range upgradeSteps.FindAllStringSubmatch(changelog, -1) {
		steps += section[1]
	}

	accepted := acceptedBreaks{reports: map[string]bool{}}
	hasStep := false

	for i, line := range strings.Split(text, "\n") {
		place := fmt.Sprintf("%s%s:%d", dir, acceptedFile, i+1)
		entry := strings.TrimSpace(line)
		isIndented := !strings.HasPrefix(line, entry)

		// The last space keeps the arrow whole if the replacement is empty.
		pattern, replacement, isEdit := strings.Cut(entry+" ", " => ")

		switch {
		case entry == "" || strings.HasPrefix(line, "#"):
		case !isIndented && !strings.Contains(steps, entry):
			return accepted, fmt.Errorf(`%s: "Upgrade steps" in CHANGELOG.md lacks the step %q`, place, entry)
		case !isIndented:
			hasStep = true
		case !hasStep:
			return accepted, fmt.Errorf("%s: %q has no step: quote one from CHANGELOG.md above it", place, entry)
		case isEdit:
			compiled, err := regexp.Compile(pattern)
			if err != nil {
				return accepted, fmt.Errorf("%s: %w", place, err)
			}

			accepted.edits = append(accepted.edits, edit{compiled, []byte(strings.TrimSpace(replacement))})
		default:
			accepted.reports[entry] = true
		}
	}

	return accepted, nil
}

// upgrade returns the content of a file after all upgrade steps.
func (a acceptedBreaks) upgrade(content []byte) []byte {
	for _, e := range a.edits {
		content = e.pattern.ReplaceAll(content, e.replacement)
	}

	return content
}
