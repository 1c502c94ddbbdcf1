package pemfile

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func newBlock(kind string, content []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}))
}

func newCertificate(t *testing.T, subject, issuer string) string {
	t.Helper()

	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	named := func(name string) *x509.Certificate { return &x509.Certificate{Subject: pkix.Name{CommonName: name}} }

	der, err := x509.CreateCertificate(rand.Reader, named(subject), named(issuer), key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}

	return newBlock("CERTIFICATE", der)
}

func encodeUTF16(text string, bom unicode.BOMPolicy) string {
	encoded, _ := unicode.UTF16(unicode.LittleEndian, bom).NewEncoder().String(text)
	return encoded
}

func TestChainIsWholeHoweverItWasSaved(t *testing.T) {
	leaf, issuer := newCertificate(t, "leaf", "issuer"), newCertificate(t, "issuer", "root")
	chain := leaf + issuer

	for name, file := range map[string]string{
		"clean":                     chain,
		"two byte order marks":      "\uFEFF" + leaf + "\uFEFF" + issuer,
		"CRLF":                      strings.ReplaceAll(chain, "\n", "\r\n"),
		"UTF-16":                    encodeUTF16(chain, unicode.UseBOM),
		"no final line breaks":      strings.TrimSpace(leaf) + "\uFEFF" + strings.TrimSpace(issuer),
		"spaces and blank lines":    strings.ReplaceAll(chain, "\n", " \n\n\t"),
		"comment in Windows-1252":   "friendlyName: Caf\xe9\n" + chain,
		"certificate commented out": chain + "#" + leaf,
		"with its key":              newBlock("PRIVATE KEY", []byte("key")) + chain,
	} {
		for _, read := range []func(string) (string, error){ReadChain, ReadAuthorities} {
			if got, err := read(file); got != chain || err != nil {
				t.Errorf("%s: got %q, %v, want both certificates", name, got, err)
			}
		}
	}
}

func TestErrorsNameTheCause(t *testing.T) {
	leaf, issuer := newCertificate(t, "leaf", "issuer"), newCertificate(t, "issuer", "root")
	lines := slices.Collect(strings.Lines(issuer))
	binary, _ := pem.Decode([]byte(leaf))
	legacy := pem.EncodeToMemory(&pem.Block{
		Type:    "RSA PRIVATE KEY",
		Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"},
	})

	for name, test := range map[string]struct {
		read       func(string) (string, error)
		file, want string
	}{
		"empty":              {ReadChain, "", "no certificate"},
		"no END line":        {ReadChain, strings.Join(lines[:3], "") + leaf, "block 1 is damaged"},
		"lost line":          {ReadChain, leaf + lines[0] + strings.Join(lines[2:], ""), "block 2 is damaged"},
		"one line":           {ReadChain, strings.ReplaceAll(leaf, "\n", `\n`), "block 1 is damaged"},
		"UTF-16 after UTF-8": {ReadChain, leaf + encodeUTF16(issuer, unicode.UseBOM), "UTF-16"},
		"UTF-16, no mark":    {ReadChain, encodeUTF16(leaf, unicode.IgnoreBOM), "UTF-16"},
		"reverse order":      {ReadChain, issuer + leaf, "reverse order"},
		"DER":                {ReadChain, string(binary.Bytes), "DER or PKCS #12"},
		"PKCS #7":            {ReadChain, newBlock("PKCS7", nil), "PKCS #7"},
		"key for a chain":    {ReadChain, newBlock("EC PRIVATE KEY", nil), "but a private key"},
		"not X.509":          {ReadAuthorities, newBlock("CERTIFICATE", []byte{0x30, 0}), "no valid X.509"},
		"chain for a key":    {ReadKey, leaf, "no private key"},
		"encrypted PKCS #8":  {ReadKey, newBlock("ENCRYPTED PRIVATE KEY", nil), "encrypted"},
		"encrypted PKCS #1":  {ReadKey, string(legacy), "encrypted"},
		"OpenSSH":            {ReadKey, newBlock("OPENSSH PRIVATE KEY", nil), "OpenSSH"},
	} {
		if _, err := test.read(test.file); !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}

func TestIntactAuthoritiesComeWithTheError(t *testing.T) {
	root := newCertificate(t, "root", "root")

	if got, err := ReadAuthorities(root[:100] + "\n" + root); got != root || err == nil {
		t.Errorf("got %q, %v, want the second certificate and an error", got, err)
	}
}
