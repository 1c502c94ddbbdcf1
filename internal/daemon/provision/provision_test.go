package provision

import (
	"bytes"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
)

func TestRenderRejectsInjections(t *testing.T) {
	render := func(value string) error {
		service := Service{Daemon: maintenance.Server, Settings: []Setting{List("host", "s1", value)}}
		_, err := Script{Services: []Service{service}}.Render()

		return err
	}

	for _, value := range []string{"70%", "10.0.0.0/16", "[fd00::1]:7443"} {
		if err := render(value); err != nil {
			t.Errorf("%q: got %v, want no error", value, err)
		}
	}

	for _, value := range []string{"", "a\n", "a\nEND", `a"`, `a\`, "${a}", "%{a}", "a,b", "a b"} {
		if render(value) == nil {
			t.Errorf("%q: got no error, want one", value)
		}
	}
}

func TestDecodeKeyRemovesArmor(t *testing.T) {
	armor := func(body string) string {
		return "-----BEGIN PGP PUBLIC KEY BLOCK-----\n" + body + "\n-----END PGP PUBLIC KEY BLOCK-----\n"
	}

	for name, text := range map[string]string{
		"checksum":    armor("\nmDME\nAA==\n=ab+/"),
		"no checksum": armor("\nmDMEAA=="),
		"headers":     armor("Comment: a key\nVersion: 1\n\nmDMEAA==\n=abcd"),
		"CRLF":        strings.ReplaceAll(armor("Comment: a key\n\nmDME\nAA==\n=abcd"), "\n", "\r\n"),
	} {
		got, err := DecodeKey(text)
		if want := []byte{0x98, 0x33, 0x04, 0x00}; err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %x, %v, want %x", name, got, err, want)
		}
	}
}
