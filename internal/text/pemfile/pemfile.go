// Package pemfile reads the certificates and keys that users bring. The standard library skips a PEM block that it
// cannot read, so a chain would lose a certificate in silence. Here that is an error.
//
// The results are clean PEM, which the standard library reads whole. Errors quote nothing of the input.
package pemfile

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

const (
	begin           = "-----BEGIN "
	certificateType = "CERTIFICATE"
)

// ReadAuthorities returns the certificates in a bundle of certificate authorities. Together with an error it returns
// those that are intact, so that one damaged certificate need not lock out the clients of the others.
func ReadAuthorities(text string) (string, error) {
	blocks, err := readCertificates(text)

	// The bundles of operating systems have a few old certificates that Go refuses, such as for a negative serial.
	blocks = slices.DeleteFunc(blocks, func(block *pem.Block) bool {
		_, refusal := x509.ParseCertificate(block.Bytes)
		return refusal != nil
	})
	if len(blocks) == 0 && err == nil {
		return "", errors.New("contains no valid X.509 certificate")
	}

	return encode(blocks), err
}

// ReadPool is like ReadAuthorities, but returns a pool. That is never nil, which would mean the system's authorities.
func ReadPool(text string) (*x509.CertPool, error) {
	authorities, err := ReadAuthorities(text)

	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(authorities))

	return pool, err
}

// ReadChain returns a certificate that is followed by those of its issuers.
func ReadChain(text string) (string, error) {
	blocks, err := readCertificates(text)
	if err != nil {
		return "", err
	}

	first, err := x509.ParseCertificate(blocks[0].Bytes)
	if err != nil {
		return "", fmt.Errorf("the first certificate is invalid: %w", err)
	}

	for _, block := range blocks[1:] {
		later, err := x509.ParseCertificate(block.Bytes)
		if err != nil { // only clients interpret it
			continue
		}

		if bytes.Equal(later.RawIssuer, first.RawSubject) && !bytes.Equal(later.RawSubject, first.RawSubject) {
			return "", errors.New("the chain is in reverse order: put your own certificate first, and then its issuers")
		}
	}

	return encode(blocks), nil
}

// ReadKey returns the first private key in a text.
func ReadKey(text string) (string, error) {
	blocks, err := readBlocks(text)
	if err != nil {
		return "", err
	}

	i := slices.IndexFunc(blocks, isKey)
	if i < 0 {
		return "", errors.New("contains no private key in PEM format, such as -----BEGIN PRIVATE KEY-----")
	}

	switch key := blocks[i]; {
	case key.Type == "ENCRYPTED PRIVATE KEY", strings.Contains(key.Headers["Proc-Type"], "ENCRYPTED"):
		return "", errors.New("the key is encrypted: remove its passphrase with openssl pkey -in FILE")
	case key.Type == "OPENSSH PRIVATE KEY":
		return "", errors.New("the key is in the format of OpenSSH: convert it with ssh-keygen -p -m PKCS8 -f FILE")
	}

	return encode(blocks[i : i+1]), nil
}

func isKey(block *pem.Block) bool { return strings.HasSuffix(block.Type, "PRIVATE KEY") }

// readCertificates returns the intact certificates. It returns an error if there are none, or a block is damaged.
func readCertificates(text string) (certificates []*pem.Block, _ error) {
	blocks, err := readBlocks(text)

	for _, block := range blocks {
		// OpenSSL still reads the older label (RFC 7468, section 5.1), and Go does not.
		if block.Type == certificateType || block.Type == "X509 CERTIFICATE" {
			certificates = append(certificates, &pem.Block{Type: certificateType, Bytes: block.Bytes})
		}
	}

	switch {
	case err != nil || len(certificates) > 0:
		return certificates, err
	case slices.ContainsFunc(blocks, isKey):
		return nil, errors.New("contains no certificate, but a private key")
	case slices.ContainsFunc(blocks, func(block *pem.Block) bool { return block.Type == "PKCS7" }):
		return nil, errors.New("is in the format PKCS #7: convert it with openssl pkcs7 -print_certs -in FILE")
	}

	return nil, errors.New("contains no certificate in PEM format, which starts with -----BEGIN CERTIFICATE-----")
}

// joint matches where `cat` has appended a file to one without a final line break.
var joint = regexp.MustCompile("-----\uFEFF?" + begin)

// readBlocks returns the intact blocks, and an error for the first BEGIN line that yields none. Text between the
// blocks is a comment (RFC 7468, section 2), whatever its encoding.
func readBlocks(file string) (blocks []*pem.Block, err error) {
	text := textfile.Normalize([]byte(file))

	if notText := textfile.Check([]byte(file)); notText != nil {
		const asn1Sequence = 0x30

		switch {
		case strings.Contains(text, "-\x00-\x00"): // a block in UTF-16, without a mark or after another file
			err = notText
		case strings.Contains(text, begin):
		case file[0] == asn1Sequence:
			return nil, errors.New("is in a binary format, such as DER or PKCS #12 (.pfx, .p12): " +
				"convert it to PEM with openssl x509, openssl pkey, or openssl pkcs12 -nodes")
		default:
			return nil, notText
		}
	}

	// Indentation, as from a heredoc, would hide a block from pem.Decode.
	var trimmed strings.Builder
	for line := range strings.Lines(joint.ReplaceAllString(text, "-----\n"+begin)) {
		trimmed.WriteString("\n" + strings.TrimSpace(line))
	}

	for i, part := range strings.Split(trimmed.String(), "\n"+begin)[1:] {
		block, _ := pem.Decode([]byte(begin + part))
		if block == nil || isTruncated(block) {
			err = cmp.Or(err, fmt.Errorf("PEM block %d is damaged or incomplete: "+
				"copy it again, from its BEGIN line to its END line, with all line breaks", i+1))

			continue
		}

		blocks = append(blocks, block)
	}

	return blocks, err
}

// isTruncated reports whether a certificate has another length than it declares. A lost line leaves valid base64.
func isTruncated(block *pem.Block) bool {
	rest, err := asn1.Unmarshal(block.Bytes, new(asn1.RawValue))
	return block.Type == certificateType && (err != nil || len(rest) > 0)
}

func encode(blocks []*pem.Block) string {
	var text []byte
	for _, block := range blocks {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: block.Type, Bytes: block.Bytes})...)
	}

	return string(text)
}
