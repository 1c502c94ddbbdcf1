package snapshots

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

var errNoPassword = errors.New(restic.PasswordKey + " is required")

// secretFile is the content of snapshot.env.
type secretFile struct {
	values map[string]string // by restic.SecretKeys
	// literalPassword is the password as earlier versions read it, with escapes, and with the quotes and the comment of
	// a line such as RESTIC_PASSWORD="x" # in the safe. The repositories that they created have it as their key.
	literalPassword string
}

// quotedPart is a string in quotes, as a shell reads it. Several of them make one value, as in 'it'"'"'s'.
const quotedPart = `'[^']*'|"(?:[^"\\]|\\.)*"|\\['"]`

var (
	assignmentRE  = regexp.MustCompile(`^(?:export\s+)?(\w+)=(.*)$`)
	quotedValueRE = regexp.MustCompile(`^\s*((?:` + quotedPart + `)+)(?:\s+#.*)?$`)
	quotedPartRE  = regexp.MustCompile(quotedPart)

	// doubleQuoteEscapes are those of POSIX shells and systemd. Any other backslash stays.
	doubleQuoteEscapes = strings.NewReplacer(`\"`, `"`, `\\`, `\`, `\$`, `$`, "\\`", "`")
)

// parseSecretFile reads lines of KEY=VALUE. Its errors quote nothing of them.
func parseSecretFile(content string) (secretFile, error) {
	file := secretFile{values: map[string]string{}}

	for i, line := range strings.Split(content, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}

		parts := assignmentRE.FindStringSubmatch(line)
		if parts == nil || !slices.Contains(restic.SecretKeys, parts[1]) {
			return secretFile{}, fmt.Errorf("line %d must be KEY=VALUE without spaces around the =, "+
				"with one of the keys %s", i+1, strings.Join(restic.SecretKeys, ", "))
		}

		key, value := parts[1], parts[2]
		file.values[key] = unquote(value)

		if key == restic.PasswordKey {
			file.literalPassword = trimQuotes(value)
		}
	}

	if file.literalPassword == "" {
		return secretFile{}, errNoPassword
	}

	return file, nil
}

// unquote returns a quoted value without its quotes and its comment, so that the password is the same as when a shell
// sources the file to run restic. It expands no $, and an unquoted value keeps its # and backslashes: generated
// passwords have such characters.
func unquote(value string) string {
	quoted := quotedValueRE.FindStringSubmatch(value)
	if quoted == nil || strings.HasPrefix(quoted[1], `\`) {
		return trimQuotes(value) // such as "a"b", whose writer has not escaped the inner quote
	}

	return quotedPartRE.ReplaceAllStringFunc(quoted[1], func(part string) string {
		switch part[0] {
		case '"':
			return doubleQuoteEscapes.Replace(trimQuotes(part))
		case '\'':
			return trimQuotes(part)
		default:
			return part[1:]
		}
	})
}

// trimQuotes removes the first and the last character of a value if they are the same quote.
func trimQuotes(value string) string {
	isQuoted := len(value) > 1 && value[0] == value[len(value)-1] && strings.ContainsAny(value[:1], `"'`)
	if !isQuoted {
		return value
	}

	return value[1 : len(value)-1]
}
