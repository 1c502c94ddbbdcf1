package debug

import (
	"bytes"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/sensitive"
)

// redacted replaces a value in the archive.
const redacted = "(redacted)"

// privateFields may have secrets, wherever they are in an object. All text below them is redacted, and the keys
// of maps stay.
var privateFields = []string{
	"env", "command", "args", "exec", "pre_stop", "content", "triggers", // of apps, jobs and pods
	"before_copy",                 // of volumes
	"data", "binary_data", "hash", // of configs, secrets and tokens
	"request_headers", "response_headers", "headers", "query", "respond", "challenges", // of routes
	"parameters", "mount_flags", "context", // of drivers and their volumes
	"public_client_secret", // of logins
	"old", "new",           // of changes
}

// outputField has the last lines of a container's log. It is redacted, too, but not remembered as private: its dates
// and addresses would otherwise be blanked in all other text.
const outputField = "log"

// urlFields may have secrets in their query.
var urlFields = []string{"http", "path", "url", "sign_in"}

// textFields have text for people, which may quote private values.
var textFields = []string{"message", "error"}

// credentials match what is a secret wherever it comes from: user, join and identity tokens, and passwords in URLs.
var credentials = map[*regexp.Regexp]string{
	regexp.MustCompile(`ct_[\w-]+_\w{20,}`):     redacted,
	regexp.MustCompile(`CJ1(\.[\w-]+){3}`):      redacted,
	regexp.MustCompile(`eyJ[\w-]+\.eyJ[\w.-]+`): redacted,
	regexp.MustCompile(`://[^/\s:@]*:[^/\s]+@`): "://" + redacted + "@",
}

const (
	minValue = 6  // bytes of the shortest value that is searched in text
	minWord  = 8  // the same for values of small letters, which are usually words such as "server"
	minPart  = 12 // bytes from which the beginning of a value is redacted, too
)

// redactor removes private values in two passes, because any message may quote a value of any object:
//  1. redactFields removes the values from each object, and remembers them.
//  2. After seal, redactMessages and redactText remove them from messages and logs.
//
// It is safe for concurrent use within each pass.
type redactor struct {
	mu      sync.Mutex
	private map[string]bool // set of the values to search
	public  map[string]bool // set of the values that the archive has anyway, such as names

	// seal sets these.
	sorted []string        // private values
	starts map[string]bool // set of their first minValue bytes
}

func newRedactor() *redactor {
	return &redactor{private: map[string]bool{}, public: map[string]bool{}, starts: map[string]bool{}}
}

// redactFields returns an object of a kind without the values of its private fields.
func (r *redactor) redactFields(kind string, object json.RawMessage) (json.RawMessage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	// In a volume, data is a part of the status, and has no values of users.
	isPrivate := func(field string) bool {
		isStateOfVolume := kind == api.Volumes.Name && field == "data"
		return slices.Contains(privateFields, field) && !isStateOfVolume
	}

	return rewriteStrings(object, func(path []string, value string) string {
		field := path[len(path)-1]
		address, query, hasQuery := strings.Cut(value, "?")

		switch {
		case slices.ContainsFunc(path, isPrivate):
			r.remember(value)
			return redacted
		case field == outputField:
			return redacted
		// Left to redactMessages, which runs when the private values of all objects are known.
		case slices.Contains(textFields, field):
			return value
		case hasQuery && slices.Contains(urlFields, field):
			r.remember(query)
			value = address + "?" + redacted
		}

		value = redactCredentials(value)
		r.public[value] = true

		return value
	})
}

// remember adds the forms in which a private value may occur in text: its lines, also as logs quote them, and
// those of its words that look like passwords.
func (r *redactor) remember(value string) {
	add := func(text string) {
		isWord := !strings.ContainsFunc(text, func(c rune) bool { return !unicode.IsLower(c) })
		if len(text) >= minWord || len(text) >= minValue && !isWord {
			r.private[text] = true
		}
	}

	isDigitOrCapital := func(c rune) bool { return unicode.IsDigit(c) || unicode.IsUpper(c) }
	isSeparator := func(c rune) bool { return unicode.IsSpace(c) || strings.ContainsRune(`"'=:,;@&?/`, c) }

	for line := range strings.Lines(value) {
		line = strings.TrimSpace(line)
		add(line)

		quoted := strconv.Quote(line)
		add(quoted[1 : len(quoted)-1])

		for word := range strings.FieldsFuncSeq(line, isSeparator) {
			if len(word) >= minPart || strings.ContainsFunc(word, isDigitOrCapital) {
				add(word)
			}
		}
	}
}

// seal prepares the search in text. Callers must not call redactFields afterwards.
func (r *redactor) seal() {
	// An env value that is also a name, such as that of a service, would otherwise be blanked in all logs.
	maps.DeleteFunc(r.private, func(value string, _ bool) bool { return r.public[value] })

	r.sorted = slices.Sorted(maps.Keys(r.private))
	for _, value := range r.sorted {
		r.starts[value[:minValue]] = true
	}
}

// redactMessages returns an object whose messages quote no private value.
func (r *redactor) redactMessages(object json.RawMessage) (json.RawMessage, error) {
	return rewriteStrings(object, func(path []string, value string) string {
		if slices.Contains(textFields, path[len(path)-1]) {
			return r.redactText(value)
		}

		return value
	})
}

// redactText returns text without the parts that sensitive.Mark has marked, private values and credentials.
func (r *redactor) redactText(text string) string {
	text = sensitive.Redact(text, redacted)

	var out strings.Builder

	// Values may overlap, so each position is tried. end is where the values that began earlier end.
	end := 0

	for i := range len(text) {
		if n := r.matchValue(text[i:]); n > 0 {
			if i >= end {
				out.WriteString(redacted)
			}

			end = max(end, i+n)
		}

		if i >= end {
			out.WriteByte(text[i])
		}
	}

	return redactCredentials(out.String())
}

// matchValue returns the length of the private value at the beginning of text, or 0. A part of a value counts,
// because messages shorten what they quote.
func (r *redactor) matchValue(text string) int {
	if len(text) < minValue || !r.starts[text[:minValue]] {
		return 0
	}

	// The neighbours in the sorted values have the longest common prefix.
	at, _ := slices.BinarySearch(r.sorted, text)
	longest := 0

	for _, value := range r.sorted[max(at-1, 0):min(at+1, len(r.sorted))] {
		longest = max(longest, countCommonPrefix(value, text))
	}

	// A part counts if it is long, or was visibly cut off. Otherwise only a whole value does.
	if longest >= minPart || strings.HasPrefix(text[longest:], "…") {
		return longest
	}

	for n := longest; n >= minValue; n-- {
		if r.private[text[:n]] {
			return n
		}
	}

	return 0
}

func countCommonPrefix(a, b string) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}

	return n
}

func redactCredentials(text string) string {
	for pattern, replacement := range credentials {
		text = pattern.ReplaceAllLiteralString(text, replacement)
	}

	return text
}

// rewriteStrings replaces each string in a JSON object, except keys. path has the keys that lead to it. It works
// on JSON, so that it covers copies of a spec in a status, and fields of a newer server.
func rewriteStrings(object json.RawMessage, rewrite func(path []string, value string) string) (json.RawMessage, error) {
	decoder := json.NewDecoder(bytes.NewReader(object))
	decoder.UseNumber()

	var fields map[string]any
	if err := decoder.Decode(&fields); err != nil {
		return nil, err
	}

	var visit func(path []string, value any) any

	visit = func(path []string, value any) any {
		switch value := value.(type) {
		case string:
			return rewrite(path, value)
		case []any:
			for i, element := range value {
				value[i] = visit(path, element)
			}
		case map[string]any:
			for key, element := range value {
				value[key] = visit(append(path, key), element)
			}
		}

		return value
	}

	return json.Marshal(visit(nil, fields))
}
