package compose

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/schema"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
)

var (
	unknownKey = regexp.MustCompile(`^ ?additional propert(?:y|ies) '([^']*)'`)
	// plainViolation matches the messages of the schema that quote nothing from the input.
	plainViolation = regexp.MustCompile(`^ (must be|value must be|missing propert|items at)`)
)

// validate checks the merged files against the schema of Compose.
func (c *converter) validate() {
	err := schema.Validate(c.toPlain(c.root).(map[string]any))
	if err == nil {
		return
	}

	// The error text is a path and a violation, such as "services.web.ports must be a list". The violation keeps its
	// leading space.
	n, violation := findByPath(c.root, "."+err.Error())
	if n == c.root {
		violation = strings.TrimPrefix(violation, ".")
	}

	const noSuchKey = "Compose has no such key here: check its spelling and indentation"

	switch unknown := unknownKey.FindStringSubmatch(violation); {
	case unknown != nil && n.Peek(unknown[1]) != nil:
		n.Peek(unknown[1]).Fail(noSuchKey)
	case violation == " false schema": // the wording of JSON Schema for a key that allows no value
		n.Fail(noSuchKey)
	case plainViolation.MatchString(violation):
		n.Fail("%s", violation[1:])
	default:
		n.Fail("is not valid in a Compose file: check it with docker compose config")
	}
}

// findByPath returns the node at the path with which a text starts, such as .services.web.ports.0, and the rest.
func findByPath(n *node, text string) (_ *node, rest string) {
	var found *node

	rest = text
	for i, child := range n.Children {
		name := child.Name
		if n.Kind == importer.List {
			name = strconv.Itoa(i)
		}

		after, hasName := strings.CutPrefix(text, "."+name)

		isWhole := strings.HasPrefix(after, ".") || strings.HasPrefix(after, " ")
		// A name can have dots, so the longest match wins.
		if hasName && isWhole && len(after) < len(rest) {
			found = child
			rest = after
		}
	}

	if found == nil {
		return n, text
	}

	return findByPath(found, rest)
}

// toPlain returns a node as the maps, lists and values of JSON.
func (c *converter) toPlain(n *node) any {
	switch n.Kind {
	case importer.Null:
		return nil
	case importer.Mapping:
		entries := map[string]any{}
		for _, child := range n.Children {
			entries[child.Name] = c.toPlain(child)
		}

		return entries
	case importer.List:
		items := []any{}
		for _, child := range n.Children {
			items = append(items, c.toPlain(child))
		}

		return items
	case importer.Scalar:
	}

	if number, err := strconv.ParseInt(n.Value, 0, 64); err == nil && n.Tag == "!!int" {
		return number
	}

	if n.Tag == "!!bool" {
		return strings.EqualFold(n.Value, "true")
	}

	// Variables are validated with their defaults. One without a default stays a placeholder, which is a plain word.
	text, _ := c.result.Resolve(n.Value)

	return text
}
