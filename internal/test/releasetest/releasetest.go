// Package releasetest provides what tests of a release need: a signing key, and a web server for its site.
package releasetest

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
)

// keyName is the user ID of each key. Keys differ by their directory.
const keyName = "test@example.com"

// Key is a signing key without a passphrase, in its own home directory of gpg.
type Key struct {
	Dir string
}

// Create generates the key with an algorithm of gpg, such as "rsa2048". Callers must call StopAgent afterwards.
func (k Key) Create(algorithm string) error {
	if err := os.MkdirAll(k.Dir, 0o700); err != nil {
		return err
	}

	generate := exec.Command("gpg", "--homedir", k.Dir, "--batch", "--passphrase", "",
		"--quick-generate-key", keyName, algorithm, "sign", "never")
	if out, err := generate.CombinedOutput(); err != nil {
		return fmt.Errorf("generate a signing key: %w: %s", err, out)
	}

	return nil
}

// Env returns the environment variables with which the scripts in packaging/release use the key.
func (k Key) Env() []string {
	return []string{"GNUPGHOME=" + k.Dir, "SIGNING_KEY=" + keyName}
}

// StopAgent stops the daemon that gpg starts whenever it uses the key.
func (k Key) StopAgent() {
	_ = exec.Command("gpgconf", "--homedir", k.Dir, "--kill", "all").Run()
}

// Serve serves a directory by HTTPS at an address such as "127.0.0.1:0", until the caller closes the server.
// The certificate is always the same, and is valid for 127.0.0.1 and example.com. Serve writes it to caFile.
func Serve(dir, address, caFile string) (*httptest.Server, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}

	server := &httptest.Server{
		Listener: listener,
		Config:   &http.Server{Handler: http.FileServer(http.Dir(dir))},
	}
	server.StartTLS()

	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(caFile, certificate, 0o644); err != nil {
		server.Close()
		return nil, err
	}

	return server, nil
}
