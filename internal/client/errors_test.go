package client

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
)

func TestRefusedCertificateNamesItsCause(t *testing.T) {
	for want, cause := range map[string]error{
		"check the clocks": x509.CertificateInvalidError{Reason: x509.Expired},
		"CLUSTERD_CACERT":  x509.UnknownAuthorityError{},
	} {
		err := connectError("https://s1:7443", &tls.CertificateVerificationError{Err: cause})
		if !strings.Contains(err.Error(), want) {
			t.Errorf("got %q, want the advice %q", err, want)
		}
	}
}
