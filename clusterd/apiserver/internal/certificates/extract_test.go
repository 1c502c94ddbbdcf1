package certificates

import (
	"maps"
	"strings"
	"testing"
)

var hash = "$2y$05$" + strings.Repeat("a", 53)

func TestParseUsers(t *testing.T) {
	for _, c := range []struct {
		name, value string
		want        map[string]string
		invalid     int
	}{
		{"one hash", hash + "\n", map[string]string{"key": hash}, 0},
		{"htpasswd", "# all\r\nann:" + hash + "\r\n\r\nbob:" + hash + ":Bob", map[string]string{"ann": hash, "bob": hash}, 0},
		{"two marks", "\uFEFFann:" + hash + "\r\n\uFEFFbob:" + hash, map[string]string{"ann": hash, "bob": hash}, 0},
		{"Windows-1252", "ann:" + hash + "\nj\xf6rg:" + hash, map[string]string{"ann": hash}, 2},
		{"MD5", "ann:" + hash + "\nbob:$apr1$a$b", map[string]string{"ann": hash}, 2},
		{"plain password", "ann:secret", nil, 1},
		{"high cost", "ann:" + strings.Replace(hash, "05", "13", 1), nil, 1},
	} {
		got := map[string]string{}
		if invalid := parseUsers("key", c.value, got); invalid != c.invalid || !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v and the invalid line %d, want %v and %d", c.name, got, invalid, c.want, c.invalid)
		}
	}
}

// FuzzParseUsers requires that only hashes pass, and only users that fit into a header.
func FuzzParseUsers(f *testing.F) {
	f.Add("ann:" + hash + "\nbob:secret\n\rx:" + hash)
	f.Fuzz(func(t *testing.T, value string) {
		users := map[string]string{}
		parseUsers("key", value, users)

		for user, hash := range users {
			if user == "" || strings.ContainsAny(user, ":\r\n\x00") || len(hash) != 60 ||
				!strings.HasPrefix(hash, "$2") {
				t.Errorf("got the user %q with the hash %q", user, hash)
			}
		}
	})
}
