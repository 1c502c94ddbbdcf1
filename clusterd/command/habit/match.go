package habit

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// match is a row of commands that fits a line.
type match struct {
	row

	values  map[string]string // of the placeholders
	rest    []string          // the words of "..."
	flags   []flag            // those that the row does not mention
	literal int               // how many literal words and flags fit
	missing int               // placeholders without a word
	extra   int               // words without a placeholder
}

// findMatch returns the row that fits the line best. Its first ourWords words name one of our commands.
func (l *line) findMatch(ourWords int) (best match, ok bool) {
	for _, r := range readTable().commands {
		m, fits := l.matchRow(r, ourWords)
		isBetter := cmp.Or(m.literal-best.literal, best.missing+best.extra-m.missing-m.extra) > 0

		if fits && isBetter {
			best, ok = m, true
		}
	}

	return best, ok
}

func (l *line) matchRow(r row, ourWords int) (m match, fits bool) {
	m = match{row: r, values: map[string]string{}, flags: slices.Clone(l.flags)}

	words := l.words
	if slices.Contains(strings.Split(r.typed[0], "|"), l.tool) {
		words, ourWords = slices.Concat([]string{l.tool}, words), 0
	}

	next := 0

	for _, pattern := range r.typed {
		switch {
		case pattern == "...":
			m.rest, next = words[next:], len(words)
		case pattern[0] == '-':
			name, value, hasValue := strings.Cut(pattern, "=")

			i := slices.IndexFunc(m.flags, func(f flag) bool { return f.name == name })
			if i < 0 || (hasValue && !l.matchWord(&m, value, m.flags[i].value)) {
				return m, false
			}

			m.flags = slices.Delete(m.flags, i, i+1)
			m.literal++
		case next == len(words):
			// "stop" alone still gets its advice. For one of our commands, that would hide its own error.
			if pattern[0] != '<' || ourWords > 0 {
				return m, false
			}

			m.missing++
		default:
			// In "top pods", the second word is no object.
			if (next < ourWords && pattern[0] == '<') || !l.matchWord(&m, pattern, words[next]) {
				return m, false
			}

			next++
			m.values[strconv.Itoa(next)] = words[next-1]
		}
	}

	m.extra = len(words) - next

	return m, next >= ourWords
}

// matchWord reports whether a word fits a pattern such as "ls|list", "<name>" or "node/<name>", and sets its values.
func (l *line) matchWord(m *match, pattern, word string) bool {
	if i := strings.IndexAny(pattern, "/="); i >= 0 {
		before, after, ok := strings.Cut(word, pattern[i:i+1])
		return ok && l.matchWord(m, pattern[:i], before) && l.matchWord(m, pattern[i+1:], after)
	}

	switch {
	case pattern == "<object>":
		scratch := *l // a row that is only tried must not change the line
		m.values["object"] = scratch.translateObject(word)
		m.values["name"] = word[strings.Index(word, "/")+1:]

		return true
	case pattern[0] == '<':
		m.values[strings.Trim(pattern, "<>")] = word
		return pattern != "<kind>" || isOurKind(word)
	}

	m.literal++

	return slices.ContainsFunc(strings.Split(pattern, "|"), func(literal string) bool {
		ending, isFile := strings.CutPrefix(literal, "*")
		return word == literal || (isFile && strings.HasSuffix(word, ending))
	})
}

var placeholderRE = regexp.MustCompile(`<([^<>|]+)(?:\|([^<>]*))?>`)

// fill replaces the placeholders in a text of the table. Those without a value stay, for the user to fill.
func (m match) fill(text string) (_ string, isComplete bool) {
	values := maps.Clone(m.values)
	for _, f := range m.flags {
		values[f.name] = f.value
	}

	isComplete = true

	text = placeholderRE.ReplaceAllStringFunc(text, func(placeholder string) string {
		parts := placeholderRE.FindStringSubmatch(placeholder)
		value := cmp.Or(values[parts[1]], parts[2])
		isComplete = isComplete && value != ""

		return cmp.Or(value, placeholder)
	})

	return text, isComplete
}
