package certificates

import (
	"cmp"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// Whoever may write a route can name any secret of its namespace. parseUsers lets only bcrypt hashes pass, and
// pemfile only certificates, so that no password or private key can be sent to the edges, or be guessed through them.

// bcryptRE matches hashes with a cost of at most 12, which takes an edge a quarter of a second.
var bcryptRE = regexp.MustCompile(`^\$2[aby]\$(0[4-9]|1[0-2])\$[./A-Za-z0-9]{53}$`)

// parseUsers adds the users in one value of a secret: the lines of htpasswd, or a hash whose user is the key. It
// returns the number of the first invalid line, or 0.
func parseUsers(key, value string, users map[string]string) (invalid int) {
	value = textfile.Normalize([]byte(value))

	if hash := strings.TrimSpace(value); bcryptRE.MatchString(hash) {
		users[key] = hash
		return 0
	}

	for i, line := range strings.Split(value, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}

		user, rest, _ := strings.Cut(line, ":")
		hash, _, _ := strings.Cut(rest, ":") // a comment may follow

		isName := user != "" && utf8.ValidString(user) && !strings.ContainsFunc(user, unicode.IsControl)
		if !isName || !bcryptRE.MatchString(hash) {
			invalid = cmp.Or(invalid, i+1)
			continue
		}

		users[user] = hash
	}

	return invalid
}
