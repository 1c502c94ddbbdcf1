package importer

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// Limits of the input.
const (
	// MaxFileSize limits the bytes of one file.
	MaxFileSize = 16 << 20
	// MaxInputBytes limits the bytes of all files together, also after aliases and variables are expanded.
	MaxInputBytes = 64 << 20
	// MaxValues limits the values of YAML and the lines of env files in all files together, after aliases are expanded.
	MaxValues = 500_000
	// MaxDepth limits the levels of YAML.
	MaxDepth = 100
)

// ReadAll reads an input of at most MaxFileSize bytes.
func ReadAll(in io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(in, MaxFileSize+1))
	if len(data) > MaxFileSize {
		return nil, fmt.Errorf("is larger than %d MiB: split it", MaxFileSize>>20)
	}

	return data, err
}

// ReadFile reads a regular file of at most MaxFileSize bytes. It does not open pipes and devices, which can block.
func ReadFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}

	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}

	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	data, err := ReadAll(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	return data, nil
}

// ParseYAML returns the documents of a file that are not empty. Invalid YAML is a failure, and gives none.
func (r *Result) ParseYAML(file string, data []byte) (documents []*Node) {
	text, err := textfile.Decode(data)
	if err != nil {
		r.Fail(Position{File: file}, "%v", err)
		return nil
	}

	if r.nodes+estimateValues(text) > MaxValues {
		r.Fail(Position{File: file}, "the input has more than %d values: split it", MaxValues)
		return nil
	}

	failures := len(r.failures)
	decoder := yaml.NewDecoder(strings.NewReader(text))

	for {
		var document yaml.Node

		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return documents
		}

		if err != nil {
			r.failSyntax(file, text, err)
			return nil
		}

		for _, content := range document.Content {
			if root := r.convert(content, Position{File: file, Line: content.Line}, 0); root.IsSet() {
				documents = append(documents, root)
			}
		}

		if len(r.failures) > failures {
			return nil
		}
	}
}

var (
	errorLine   = regexp.MustCompile(`line (\d+)(, column \d+)?:? ?`)
	errorOffset = regexp.MustCompile(`offset (\d+): `)
	errorAnchor = regexp.MustCompile(`unknown anchor '(.*)' referenced`)
)

// failSyntax records an error of the parser, without the parts of the input that it quotes.
func (r *Result) failSyntax(file, text string, err error) {
	message := strings.TrimPrefix(err.Error(), "yaml: ")
	at := Position{File: file, Line: 1}

	if match := errorAnchor.FindStringSubmatch(message); match != nil {
		at.Line += strings.Count(text[:max(0, strings.Index(text, "*"+match[1]))], "\n")
		r.Fail(at, "invalid YAML: the alias has no anchor: put a text that starts with * in quotes")

		return
	}

	if match := errorOffset.FindStringSubmatch(message); match != nil {
		offset, _ := strconv.Atoi(match[1]) // only digits
		at.Line += strings.Count(text[:min(offset, len(text))], "\n")
	}

	// With two positions in the message, the first is where the enclosing construct starts, and the last is the fault.
	if matches := errorLine.FindAllStringSubmatchIndex(message, -1); matches != nil {
		last := matches[len(matches)-1]
		at.Line, _ = strconv.Atoi(message[last[2]:last[3]]) // only digits
		message = message[last[1]:]
	}

	// The parser says only that it has found a "character that cannot start any token".
	if isIndentedWithTab(text, at.Line) {
		message += "; the line is indented with a tab, and YAML needs spaces"
	}

	r.Fail(at, "invalid YAML: %s", message)
}

// isIndentedWithTab reports whether a line of a text, counted from 1, has a tab in its indentation.
func isIndentedWithTab(text string, line int) bool {
	for ; line > 1 && text != ""; line-- {
		_, text, _ = strings.Cut(text, "\n")
	}

	return strings.HasPrefix(strings.TrimLeft(text, " -"), "\t")
}

// CountLines counts the lines of a file that is not YAML towards MaxValues. It returns false after a failure.
func (r *Result) CountLines(file, text string) bool {
	r.nodes += strings.Count(text, "\n")
	if r.nodes > MaxValues {
		r.Fail(Position{File: file}, "the input has more than %d values: split it", MaxValues)
	}

	return r.nodes <= MaxValues
}

// countNode reports whether the input may have another node. The first one too many is a failure.
func (r *Result) countNode(n *Node) bool {
	hadRoom := r.nodes <= MaxValues && r.bytes <= MaxInputBytes
	r.nodes++
	r.bytes += len(n.Key) + len(n.Value)

	hasRoom := r.nodes <= MaxValues && r.bytes <= MaxInputBytes
	if hadRoom && !hasRoom {
		r.Fail(Position{File: n.File, Line: n.Line},
			"the input expands to more than %d values or %d MiB: use fewer aliases, or split it",
			MaxValues, MaxInputBytes>>20)
	}

	return hasRoom
}

func (r *Result) convert(source *yaml.Node, at Position, depth int) *Node {
	if source.Kind == yaml.AliasNode {
		source = source.Alias
	}

	n := &Node{Position: at, Tag: source.ShortTag(), Value: source.Value, HasAnchor: source.Anchor != "", result: r}
	if !r.countNode(n) {
		return n
	}

	if depth > MaxDepth {
		r.Fail(Position{File: at.File, Line: at.Line},
			"has more than %d levels: check for an alias inside its own anchor", MaxDepth)

		r.nodes = MaxValues + 1 // countNode now refuses all further nodes, without a second failure

		return n
	}

	// YAML takes an unquoted value such as !abc for a tag, and the value would silently be empty. Tags with !! are
	// YAML's own. Compose files use !reset and !override to control how they are merged.
	isKnownTag := strings.HasPrefix(n.Tag, "!!") || n.Tag == "!reset" || n.Tag == "!override"
	if !isKnownTag {
		n.Fail("has an unknown tag: put a text that starts with ! in quotes")
	}

	switch {
	case source.Kind == yaml.MappingNode:
		n.Kind = Mapping
		r.convertEntries(n, source, depth)
	case source.Kind == yaml.SequenceNode:
		n.Kind = List

		for i, item := range source.Content {
			position := Position{at.File, item.Line, fmt.Sprintf("%s[%d]", at.Key, i)}
			n.Children = append(n.Children, r.convert(item, position, depth+1))
		}
	case n.Tag == "!!null":
		n.Value = ""
	default:
		n.Kind = Scalar
	}

	return n
}

// formatKey returns a key without the part that may be meant as its value, as in {PASSWORD=x}. Messages leave that out,
// because it may be a secret.
func formatKey(key string) string {
	if i := strings.IndexAny(key, "=: \t\n\f\r"); i >= 0 {
		return key[:i] + "…"
	}

	return key
}

// convertEntries adds the keys of a mapping to n. Its own keys win over merged ones, and earlier merges over later.
func (r *Result) convertEntries(n *Node, source *yaml.Node, depth int) {
	var merged []*Node

	lines := map[string]int{} // by key

	for i := 0; i+1 < len(source.Content); i += 2 {
		key := cmp.Or(source.Content[i].Alias, source.Content[i])
		at := Position{n.File, source.Content[i].Line, strings.TrimPrefix(n.Key+"."+formatKey(key.Value), ".")}

		switch {
		case key.Kind != yaml.ScalarNode:
			r.Fail(Position{n.File, at.Line, n.Key}, "keys must be texts: render templates before the import")
		case key.ShortTag() == "!!merge":
			merged = append(merged, r.convertMerge(n, source.Content[i+1], depth)...)
		case lines[key.Value] > 0:
			r.Fail(at, "is also set in line %d: remove one of them", lines[key.Value])
		default:
			child := r.convert(source.Content[i+1], at, depth+1)
			child.Name = key.Value
			n.Children = append(n.Children, child)
			lines[key.Value] = at.Line
		}
	}

	for _, child := range merged {
		if lines[child.Name] == 0 {
			n.Children = append(n.Children, child)
			lines[child.Name] = child.Line
		}
	}
}

// convertMerge returns the entries that the value of a merge key adds to n.
func (r *Result) convertMerge(n *Node, value *yaml.Node, depth int) (entries []*Node) {
	sources := []*yaml.Node{value}
	if list := cmp.Or(value.Alias, value); list.Kind == yaml.SequenceNode {
		sources = list.Content
	}

	for _, source := range sources {
		mapping := r.convert(source, Position{n.File, source.Line, n.Key}, depth+1)
		entries = append(entries, mapping.Entries()...)
	}

	return entries
}
