//go:build linux

package launch

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// FuzzAnswer sends what a hostile launcher might, with a file that is no terminal.
func FuzzAnswer(f *testing.F) {
	f.Add([]byte(`{"version":1,"body":{}}`))
	f.Add([]byte(`{"version":1,"body":{"failure":{"message":"a\u001b[2J\nb","ulimit":99}}}`))
	f.Add([]byte(`{"version":1,"body":{"failure":{"ulimit":7}}}`))
	f.Add([]byte(`{"version":2,"body":null}`))

	order := Order{Ulimits: []Ulimit{{Resource: 7}}}

	f.Fuzz(func(t *testing.T, data []byte) {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			t.Fatal(err)
		}

		node := os.NewFile(uintptr(pair[0]), "node")
		defer node.Close()

		for range 2 {
			_ = unix.Sendmsg(pair[1], data, unix.UnixRights(2), nil, 0) // fails if it is too large
		}

		unix.Close(pair[1])

		terminal, first, _ := ReceiveTerminal(node, order)
		if terminal != nil {
			t.Error("another file has passed for a terminal")
		}

		for _, failure := range []*Failure{first, WaitForStart(node, order)} {
			if failure == nil {
				continue
			}

			hasOtherUlimit := failure.Ulimit != nil && *failure.Ulimit != 7
			if hasOtherUlimit || strings.ContainsAny(failure.Message, "\n\x1b") {
				t.Errorf("got %+v, want a printable message and no other ulimit", failure)
			}
		}
	})
}
