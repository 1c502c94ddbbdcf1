package helper

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// insecureOptions are the fields of a source that make apt accept what its key has not signed properly.
var insecureOptions = []string{"Trusted", "Allow-Insecure", "Allow-Weak", "Allow-Downgrade-To-Insecure"}

// checkSourceList returns an error unless each source in a file in deb822 format is pinned to a key.
func checkSourceList(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("the machine has no repository of clusterd: add it as in the guide Operations: %w", err)
	}

	sources := parseSources(string(text))
	if len(sources) == 0 {
		return fmt.Errorf("%s has no source: add the repository as in the guide Operations", path)
	}

	for _, fields := range sources {
		if err := checkSource(fields); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}

	return nil
}

func checkSource(fields map[string]string) error {
	if fields["signed-by"] == "" {
		return errors.New("a source is not pinned to a key: add Signed-By: /usr/share/keyrings/clusterd.gpg")
	}

	for _, option := range insecureOptions {
		if value, ok := fields[strings.ToLower(option)]; ok && value != "no" {
			return fmt.Errorf("%s: %s weakens the check of signatures: remove it", option, value)
		}
	}

	return nil
}

// parseSources returns the fields of each paragraph, with names in lower case. As in apt, the last value counts.
func parseSources(text string) (sources []map[string]string) {
	var (
		fields map[string]string // nil between paragraphs
		name   string
	)

	for line := range strings.Lines(text) {
		content := strings.TrimSpace(line)
		isContinuation := line[0] == ' ' || line[0] == '\t'

		switch {
		case line[0] == '#':
		case content == "":
			fields = nil
		case isContinuation && fields != nil:
			fields[name] = strings.TrimSpace(fields[name] + " " + content)
		default:
			if fields == nil {
				fields = map[string]string{}
				sources = append(sources, fields)
			}

			key, value, _ := strings.Cut(content, ":")
			name = strings.ToLower(strings.TrimSpace(key))
			fields[name] = strings.TrimSpace(value)
		}
	}

	return sources
}
