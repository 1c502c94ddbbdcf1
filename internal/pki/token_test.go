package pki

import (
	"fmt"
	"io"
	"log"
	"strings"
	"testing"
)

func discard() *log.Logger { return log.New(io.Discard, "", 0) }

func TestParseTokens(t *testing.T) {
	j := NewJoinToken(newTestCA(t).Pin())
	if got, err := ParseJoinToken(" " + j.Reveal() + "\n"); err != nil || got != j {
		t.Errorf("ParseJoinToken returned %v, %v; want %v", got, err, j)
	}

	u := NewUserToken()
	if got, err := ParseUserToken(u.Reveal() + "\n"); err != nil || got != u {
		t.Errorf("ParseUserToken returned %v, %v; want %v", got, err, u)
	}

	for _, s := range []string{fmt.Sprint(j), fmt.Sprint(u), fmt.Sprintf("%+v %s", u, j)} {
		if strings.Contains(s, j.Secret) || strings.Contains(s, u.Secret) {
			t.Errorf("%q contains a secret", s)
		}
	}

	for name, c := range map[string]struct {
		hash, secret string
		want         bool
	}{
		"own secret":   {u.Hash(), u.Secret, true},
		"other secret": {u.Hash(), "other", false},
		"no hash":      {"", u.Secret, false},
	} {
		t.Run(name, func(t *testing.T) {
			if got := HashMatches(c.hash, c.secret); got != c.want {
				t.Errorf("HashMatches = %t, want %t", got, c.want)
			}
		})
	}
}

func TestTokenErrors(t *testing.T) {
	pin := strings.Repeat("ab", 32)
	id := "t123"
	secret := strings.Repeat("c", 48)
	for in, want := range map[string]string{
		"":                                   "token is empty",
		"hello":                              "does not start with CJ1.",
		"ct_1_2":                             "this is a user token",
		"CJ1." + pin:                         "got 2: copy the whole token",
		"CJ1.zz.x.y":                         "its pin must have 64 characters",
		"CJ1." + pin + ".1." + secret:        "its id must be the name of a token",
		"CJ1." + pin + "." + id + "." + "cc": "its secret must have 48 characters of 0-9 and a-f, got 2",
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := ParseJoinToken(in); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want %q", in, err, want)
			}
		})
	}

	for in, want := range map[string]string{
		"":                              "token is empty",
		"CJ1.a.b.c":                     "this is a join token",
		"nope":                          "does not start with ct_",
		"ct_" + id:                      "got 2: copy the whole token",
		"ct_" + id + "_" + secret[:39]:  "its secret must be 40 to 128 letters and digits: copy the whole token",
		"ct_" + id + "_" + secret + "-": "its secret must be 40 to 128 letters and digits",
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := ParseUserToken(in); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want %q", in, err, want)
			}
		})
	}
}

// FuzzParseToken checks that every valid token is printed as it was parsed.
func FuzzParseToken(f *testing.F) {
	f.Add(JoinToken{Pin: strings.Repeat("ab", 32), ID: "ci-1", Secret: strings.Repeat("c", 48)}.Reveal())
	f.Add(NewUserToken().Reveal())
	f.Add("CJ1....")
	f.Add("ct__")
	f.Fuzz(func(t *testing.T, s string) {
		if j, err := ParseJoinToken(s); err == nil && j.Reveal() != strings.TrimSpace(s) {
			t.Errorf("%q became %q", s, j.Reveal())
		}

		if u, err := ParseUserToken(s); err == nil && u.Reveal() != strings.TrimSpace(s) {
			t.Errorf("%q became %q", s, u.Reveal())
		}
	})
}
