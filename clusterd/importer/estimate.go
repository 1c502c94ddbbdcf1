package importer

import "strings"

// estimateValues returns about how many values a YAML text has: its documents, items of lists and entries of mappings.
//
// The parser has no limit for them, and takes some hundred bytes for each before it returns the first document: 1.3 GB
// for a list of 6 MB. So this runs first. It skips comments and texts, because a dashboard in a ConfigMap is one value.
// It does not validate, and countNode has the exact number for the input that passes.
func estimateValues(text string) (count int) {
	depth := 0       // of [ and {
	last := byte(0)  // the last character that is not white space
	inPlain := false // in a text without quotes, where most characters have no meaning

	for i := 0; i < len(text); i++ {
		c := text[i]
		endsWord := i+1 == len(text) || isBlank(text[i+1])

		switch {
		case isBlank(c):
			inPlain = inPlain && c != '\n'
			continue
		case c == '#' && (i == 0 || isBlank(text[i-1])):
			i += measureUntil(text[i:], "\n") - 1
			continue
		case depth > 0 && (c == ',' || c == ']' || c == '}'):
			if last != '[' && last != '{' && last != ',' {
				count++
			}

			if c != ',' {
				depth--
			}

			inPlain = false
		case c == ':' && (endsWord || !inPlain), (c == '-' || c == '?') && endsWord && !inPlain:
			// In brackets, the comma counts the entry.
			if depth == 0 {
				count++
			}

			inPlain = false
		case inPlain:
		case c == '[' || c == '{':
			depth++
		case c == '"' || c == '\'':
			i += measureQuoted(text[i:]) - 1
		case c == '|' || c == '>':
			i += measureBlock(text, i) - 1
		case strings.HasPrefix(text[i:], "---") && (i == 0 || text[i-1] == '\n'):
			count++
			i += len("---") - 1
		case c == '&' || c == '!': // a value follows this word
			i += measureUntil(text[i:], " \t\n,]}") - 1
		default:
			inPlain = true
		}

		last = c
	}

	return count
}

func isBlank(c byte) bool { return c == ' ' || c == '\t' || c == '\n' }

// measureUntil returns the length of a text up to the first of some characters, or up to its end.
func measureUntil(text, characters string) int {
	if i := strings.IndexAny(text, characters); i >= 0 {
		return i
	}

	return len(text)
}

// measureQuoted returns the length of the text in quotes at the start of a text.
func measureQuoted(text string) int {
	for i := 1; i < len(text); i++ {
		switch {
		case text[i] == text[0]:
			return i + 1
		case text[i] == '\\' && text[0] == '"':
			i++
		}
	}

	return len(text)
}

// measureBlock returns the length of the block scalar whose | or > is at start. Its first line sets its indentation.
func measureBlock(text string, start int) int {
	measureIndent := func(line string) int { return len(line) - len(strings.TrimLeft(line, " ")) }

	parent := measureIndent(text[strings.LastIndexByte(text[:start], '\n')+1:])
	indent := 0
	length := 0

	for line := range strings.Lines(text[start:]) {
		if length > 0 && strings.TrimSpace(line) != "" {
			if indent == 0 {
				indent = max(measureIndent(line), parent+1)
			}

			if measureIndent(line) < indent {
				break
			}
		}

		length += len(line)
	}

	return length
}
