package sshdial

import (
	"strings"
	"testing"
)

func TestDestinationsBecomeAddresses(t *testing.T) {
	const local = "127.0.0.1:7443"

	for destination, want := range map[string]Address{
		"my_alias":                    {host: "my_alias", api: local},
		"root@203.0.113.1":            {user: "root", host: "203.0.113.1", api: local},
		"ada@acme.com@2001:db8::1":    {user: "ada@acme.com", host: "2001:db8::1", api: local},
		"ssh://root@m1:2222/":         {user: "root", host: "m1", port: "2222", api: local},
		"ssh://bastion/10.0.0.1":      {host: "bastion", api: "10.0.0.1:7443"},
		"ssh://bastion/[fd00::1]:443": {host: "bastion", api: "[fd00::1]:443"},
	} {
		if got, err := Parse(FormatAddress(destination)); got != want {
			t.Errorf("%s: got %q, %v, want %q", destination, got, err, want)
		}
	}
}

// FuzzParse checks that no address gives ssh an option, or its ProxyCommand a command.
func FuzzParse(f *testing.F) {
	for _, rest := range []string{"-oProxyCommand=id", "-F@m1", "$(id)", "a%20b@m1", "a%0a@m1", "m1/-x", "m1/a;b"} {
		f.Add(prefix + rest)
	}

	f.Fuzz(func(t *testing.T, text string) {
		a, _ := Parse(text)

		for _, word := range []string{a.user, a.host, a.port, a.api} {
			if strings.HasPrefix(word, "-") || strings.ContainsAny(word, " \n$`;&|<>()'\"\\%") {
				t.Errorf("%q gives ssh the word %q", text, word)
			}
		}
	})
}

func TestPasswordIsRefusedAndHidden(t *testing.T) {
	if _, err := Parse("ssh://root:hunter2@m1"); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("got %v, want an error without the password", err)
	}
}
