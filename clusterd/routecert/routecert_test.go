package routecert

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestSignAndCheck(t *testing.T) {
	now := time.Now()

	authority, err := NewAuthority()
	if err != nil {
		t.Fatal(err)
	}

	pair, err := Sign(authority, []string{"shop.test", "*.blog.test"}, now)
	if err != nil {
		t.Fatal(err)
	}

	leaf, err := ParseLeaf(pair)
	if err != nil {
		t.Fatal(err)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(authority.Chain))

	for usage, want := range map[x509.ExtKeyUsage]bool{
		x509.ExtKeyUsageServerAuth: true,
		x509.ExtKeyUsageClientAuth: false,
	} {
		_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{usage}})
		if (err == nil) != want {
			t.Errorf("usage %v: got the error %v, want valid: %v", usage, err, want)
		}
	}

	for host, want := range map[string]bool{
		"shop.test":     true,
		"*.blog.test":   true,
		"a.blog.test":   true,
		"a.b.blog.test": false,
		"blog.test":     false,
		"*.test":        false,
	} {
		t.Run(host, func(t *testing.T) {
			if _, err := Check(pair, []string{host}, now); (err == nil) != want {
				t.Errorf("got the error %v, want valid: %v", err, want)
			}
		})
	}

	for _, offset := range []time.Duration{-time.Hour, leafLifetime} {
		if _, err := Check(pair, nil, now.Add(offset)); err == nil {
			t.Errorf("the certificate is accepted after %s", offset)
		}
	}

	if _, err := Check(api.KeyPair{Chain: pair.Chain, Key: authority.Key}, nil, now); err == nil {
		t.Error("the certificate is accepted with another key")
	}
}

func TestHugeRSAKeyIsRefused(t *testing.T) {
	signer := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	for bits, want := range map[uint]bool{4096: false, 16384: true} {
		t.Run(fmt.Sprint(bits, " bits"), func(t *testing.T) {
			key := &rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), bits-1), E: 65537}

			der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key, signer)
			if err != nil {
				t.Fatal(err)
			}

			chain := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})

			_, err = ParseLeaf(api.KeyPair{Chain: string(chain)})
			if strings.Contains(err.Error(), "at most 4096 bits") != want {
				t.Errorf("%d bits: got %v, want an error about the size: %v", bits, err, want)
			}
		})
	}
}
