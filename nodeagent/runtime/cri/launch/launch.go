//go:build linux

// Package launch is the protocol between a node and the launcher, which is clusterd-init in a container.
//
// The launcher connects to a Unix socket and gets one Order. It sends an Answer with its terminal, if it has one, and
// an Answer with a Failure, if it cannot start its command. Otherwise the start of the command closes the connection.
// The container may control the launcher, so the node trusts nothing that it sends.
package launch

import (
	"cmp"
	"errors"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
)

const (
	// MaxGroups is the most supplementary groups of a Switch. That many still fit into maxMessageSize.
	MaxGroups = 1000

	maxMessageSize = 16 << 10
	maxFiles       = 3
	maxFailureSize = 1 << 10
)

// Order lets the launcher start its command. It comes with the files for standard output, error and input, in this
// order. Missing ones stay those of the runtime.
type Order struct {
	UID      uint32   `json:"uid"`
	GID      uint32   `json:"gid"`
	Switch   *Switch  `json:"switch,omitempty"` // nil: the launcher already has the user
	Ulimits  []Ulimit `json:"ulimits,omitempty"`
	Terminal bool     `json:"terminal,omitempty"`
	Wrapper  []string `json:"wrapper,omitempty"` // the program that runs the command, with its first arguments
}

// Switch makes a launcher that runs as root become the user of the order. Only so can that user have ambient
// capabilities: containerd 1 ignores them, and CRI-O clears them. Bit N stands for capability N.
type Switch struct {
	Groups   []int  `json:"groups"`
	Bounding uint64 `json:"bounding"`
	Ambient  uint64 `json:"ambient"`
}

// Ulimit has the arguments of setrlimit(2).
type Ulimit struct {
	Resource int    `json:"resource"`
	Soft     uint64 `json:"soft"`
	Hard     uint64 `json:"hard"`
}

// Answer is a message of the launcher.
type Answer struct {
	Failure *Failure `json:"failure,omitempty"`
}

// Failure is why a command cannot start.
type Failure struct {
	Message   string `json:"message"`
	IsMissing bool   `json:"is_missing,omitempty"` // the container does not have the program
	Ulimit    *int   `json:"ulimit,omitempty"`     // the resource of the order whose limit the kernel refuses
}

// Send sends a message with files.
func Send(conn syscall.Conn, body any, files ...int) error {
	data, err := message.Encode(body)
	if err != nil {
		return err
	}

	var rights []byte
	if len(files) > 0 {
		rights = unix.UnixRights(files...)
	}

	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	waitErr := raw.Write(func(fd uintptr) bool {
		err = unix.Sendmsg(int(fd), data, rights, nil, unix.MSG_NOSIGNAL)
		return !errors.Is(err, unix.EAGAIN)
	})

	return cmp.Or(waitErr, err)
}

// Receive returns the files of the next message, or io.EOF if the other side has closed the connection.
func Receive(conn syscall.Conn, body any) (files []int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}

	data := make([]byte, maxMessageSize)
	control := make([]byte, unix.CmsgSpace(4*maxFiles))

	var size, controlSize int

	waitErr := raw.Read(func(fd uintptr) bool {
		size, controlSize, _, _, err = unix.Recvmsg(int(fd), data, control, unix.MSG_CMSG_CLOEXEC)
		return !errors.Is(err, unix.EAGAIN)
	})

	if errors.Is(err, unix.ECONNRESET) {
		err = io.EOF // it has not read our message
	}

	if err := cmp.Or(waitErr, err); err != nil {
		return nil, err
	}

	// Control data that cannot be parsed counts as no files. ReceiveTerminal, which needs one, checks their number.
	if messages, _ := unix.ParseSocketControlMessage(control[:controlSize]); len(messages) > 0 {
		files, _ = unix.ParseUnixRights(&messages[0])
	}

	err = io.EOF // a read of 0 bytes means that the other side has closed the connection
	if size > 0 {
		err = message.Decode(data[:size], body)
	}

	if err != nil {
		closeAll(files)
		return nil, err
	}

	return files, nil
}

func closeAll(files []int) {
	for _, fd := range files {
		_ = unix.Close(fd)
	}
}

// ReceiveTerminal returns the master of the terminal that an order has asked for, or why the launcher has failed.
func ReceiveTerminal(conn syscall.Conn, order Order) (*os.File, *Failure, error) {
	const major, minor = 5, 2 // of ptmx

	var answer Answer

	files, err := Receive(conn, &answer)
	if err != nil || answer.Failure != nil {
		closeAll(files)
		return nil, answer.Failure.sanitize(order), err
	}

	var st unix.Stat_t

	isFile := len(files) == 1 && unix.Fstat(files[0], &st) == nil
	if !isFile || st.Mode&unix.S_IFMT != unix.S_IFCHR || st.Rdev != unix.Mkdev(major, minor) {
		closeAll(files)
		return nil, nil, errors.New("the launcher has not sent a terminal")
	}

	_ = unix.SetNonblock(files[0], true) // so that Close ends a Read

	return os.NewFile(uintptr(files[0]), "terminal"), nil, nil
}

// WaitForStart waits until the launcher has become its command, or has ended. It returns nil unless it has failed.
func WaitForStart(conn syscall.Conn, order Order) *Failure {
	var answer Answer

	files, err := Receive(conn, &answer)
	closeAll(files)

	switch {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return &Failure{Message: "read the answer of the launcher: " + err.Error()}
	default:
		return answer.Failure.sanitize(order)
	}
}

// sanitize makes a failure fit for the messages of the node. It accepts nil.
func (f *Failure) sanitize(order Order) *Failure {
	if f == nil {
		return nil
	}

	f.Message = strings.Map(func(r rune) rune {
		if !strconv.IsPrint(r) {
			return -1
		}

		return r
	}, f.Message[:min(len(f.Message), maxFailureSize)])

	// The node uses the number as an index, so a forged one would crash the agent.
	if f.Ulimit != nil && !slices.ContainsFunc(order.Ulimits, func(l Ulimit) bool { return l.Resource == *f.Ulimit }) {
		f.Ulimit = nil
	}

	return f
}

// Streams are the pipes for the command of an order.
type Streams struct {
	Stdout, Stderr *os.File
	Stdin          *os.File // nil if the command has none
}

// SendOrder sends an order with new pipes, and returns their ends for the node.
func SendOrder(conn syscall.Conn, order Order, hasStdin bool) (*Streams, error) {
	streams := &Streams{}

	ends := []**os.File{&streams.Stdout, &streams.Stderr}
	if hasStdin {
		ends = append(ends, &streams.Stdin)
	}

	var theirs []int
	defer func() { closeAll(theirs) }()

	for _, end := range ends {
		var pipe [2]int
		if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
			streams.Close()
			return nil, err
		}

		// From here on, pipe[0] is the node's end, which for stdin is the one that writes.
		if end == &streams.Stdin {
			slices.Reverse(pipe[:])
		}

		// Both ends share one owner. It must be the user of the command, which otherwise cannot open /dev/stdout.
		_ = unix.Fchown(pipe[0], int(order.UID), int(order.GID))
		_ = unix.SetNonblock(pipe[0], true)

		*end = os.NewFile(uintptr(pipe[0]), "pipe")
		theirs = append(theirs, pipe[1])
	}

	if err := Send(conn, order, theirs...); err != nil {
		streams.Close()
		return nil, err
	}

	return streams, nil
}

// Close closes the pipes.
func (s *Streams) Close() {
	for _, end := range []*os.File{s.Stdout, s.Stderr, s.Stdin} {
		end.Close() // accepts nil
	}
}
