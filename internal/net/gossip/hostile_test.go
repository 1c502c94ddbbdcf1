package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// FuzzPacket sends arbitrary packets without the key by UDP and TCP. They must not change
// the members, and the member must still respond.
func FuzzPacket(f *testing.F) {
	key := bytes.Repeat([]byte{7}, 32)

	a, err := Open(Config{Name: "a", Bind: "127.0.0.1:0", Keys: [][]byte{key}, Seeds: func() []string { return nil }})
	if err != nil {
		f.Fatal(err)
	}

	runInBackground(f, a)

	for _, s := range []string{
		"",
		"\x00",
		"\x01ping",
		"\x06\xff\xff\xff\xff",
		"\x07\x00\x00",
		"\x09",
		"\x0a\x01",
		"\x0b\x00\xff\xff",
		"\x0c\x00\x00\x00\x00",
		"\x0d",
		strings.Repeat("\x08", 1400),
		strings.Repeat("\x07\x01\x00\x01", 300),
	} {
		f.Add([]byte(s))
	}

	before := states(a)
	f.Fuzz(func(t *testing.T, packet []byte) {
		for _, network := range []string{"udp", "tcp"} {
			c, err := net.Dial(network, a.Addr())
			if err != nil {
				t.Fatalf("connect by %s: %v", network, err)
			}

			c.SetDeadline(time.Now().Add(time.Second))
			_, _ = c.Write(packet[:min(len(packet), 1<<15)])
			c.Close()
		}

		if got := states(a); got != before {
			t.Fatalf("packet %q changed the members to %s, from %s", packet, got, before)
		}
	})
}

// encrypt returns a packet encrypted with the key.
func encrypt(t *testing.T, key, packet []byte) []byte {
	t.Helper()

	block, err := aes.NewCipher(key)
	if err != nil {
		t.Fatal(err)
	}

	gcm, err := cipher.NewGCM(block)
	if err != nil {
		t.Fatal(err)
	}

	nonce := make([]byte, gcm.NonceSize())
	_, _ = rand.Read(nonce) // never fails

	return gcm.Seal(append([]byte{1}, nonce...), nonce, packet, nil)
}

// logLines receives log lines, and drops them if nobody reads.
type logLines chan string

func (o logLines) Write(b []byte) (int, error) {
	select {
	case o <- string(b):
	default:
	}

	return len(b), nil
}

// TestInvalidEncryptedPackets checks that a sender with the key cannot crash a member with
// truncated or nested packets or with huge lengths. Such a sender can still report wrong
// states.
func TestInvalidEncryptedPackets(t *testing.T) {
	key := bytes.Repeat([]byte{7}, 32)
	lines := make(logLines, 1000)
	a := run(t, Config{
		Name: "a",
		Bind: "127.0.0.1:0",
		Keys: [][]byte{key},
		Log:  hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: lines}),
	})

	c, err := net.Dial("udp", a.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	bodies := [][]byte{
		{},
		{0},
		{0x80},
		{0x90},
		{0xc0},
		{0xc1},
		{0xff, 0xff, 0xff, 0xff},
		bytes.Repeat([]byte{0x81}, 1000),
		bytes.Repeat([]byte{0x91}, 1000),
		bytes.Repeat([]byte{7, 1, 0, 2}, 300),
	}
	for _, long := range []byte{0xc6, 0xc9, 0xdb, 0xdd, 0xdf} { // lengths up to the maximum of 32 bits
		bodies = append(bodies,
			[]byte{long, 0xff, 0xff, 0xff, 0xff},
			[]byte{0x82, 0xa4, 'N', 'o', 'd', 'e', long, 0xff, 0xff, 0xff, 0xff},
			[]byte{0x81, 0xa3, 'B', 'u', 'f', long, 0x7f, 0xff, 0xff, 0xff},
		)
	}

	for kind := range byte(16) {
		for _, body := range append(bodies, nil) {
			if _, err := c.Write(encrypt(t, key, append([]byte{kind}, body...))); err != nil {
				t.Fatal(err)
			}
		}
	}

	awaitResponse(t, c, key, lines)

	if got := states(a); !strings.Contains(got, "a=alive") {
		t.Errorf("members are %s, want a=alive among them", got)
	}
}

// awaitResponse sends a message of an unknown type until the member logs it.
func awaitResponse(t *testing.T, conn net.Conn, key []byte, lines logLines) {
	t.Helper()

	const unknownType = 200

	resend := time.NewTicker(50 * time.Millisecond) // packets may get lost
	defer resend.Stop()

	timeout := time.After(testkit.Timeout)

	for {
		select {
		case line := <-lines:
			if strings.Contains(line, "Decrypt packet failed") {
				t.Fatalf("the packet was not decrypted: %s", line)
			}

			if strings.Contains(line, "(200) not supported") {
				return
			}
		case <-resend.C:
			if _, err := conn.Write(encrypt(t, key, []byte{unknownType})); err != nil {
				t.Fatal(err)
			}
		case <-timeout:
			t.Fatal("the member no longer responds")
		}
	}
}
