//go:build linux

package supervisor

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	outputPipeSize = 1 << 20                // bytes that children can write while the supervisor is stalled
	outputDrain    = 200 * time.Millisecond // for which the last lines of the children are read
)

// outputPipe is the standard error of the children, and of the processes that they start. It is a named pipe, because
// the edge (the node's ingress proxy) outlives the supervisor: the next supervisor reads what it writes. While there is
// no supervisor, the edge's writes fail and do not block.
type outputPipe struct {
	reader *os.File
	writer *os.File // for the children
	ended  chan struct{}
}

// openOutputPipe opens the pipe at path, and copies its lines to log, the supervisor's recorder, until it is closed.
func openOutputPipe(path string, log io.Writer) (*outputPipe, error) {
	if err := unix.Mkfifo(path, 0o600); err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, fmt.Errorf("create %s: %w", path, err)
	}

	// Opening one end of a named pipe waits for the other, except for a reader with O_NONBLOCK. So that comes first.
	reader, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}

	// os.OpenFile would make it non-blocking, which programs do not expect of their standard error.
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		reader.Close()
		return nil, fmt.Errorf("open %s: %w", path, err)
	}

	_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, outputPipeSize) // the default size works, too

	p := &outputPipe{reader: reader, writer: os.NewFile(uintptr(fd), path), ended: make(chan struct{})}
	go p.copyTo(log)

	return p, nil
}

// copyTo writes whole lines, so that those of the supervisor are not in the middle of one.
func (p *outputPipe) copyTo(log io.Writer) {
	defer close(p.ended)

	lines := bufio.NewReaderSize(p.reader, 64<<10)

	for {
		line, err := lines.ReadSlice('\n')
		if len(line) > 0 {
			_, _ = log.Write(line) // the recorder neither blocks nor fails
		}

		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return
		}
	}
}

// close copies the remaining lines. The pipe does not end while an edge runs, hence the deadline.
func (p *outputPipe) close() {
	p.writer.Close()
	_ = p.reader.SetReadDeadline(time.Now().Add(outputDrain)) // pipes support deadlines

	<-p.ended
	p.reader.Close()
}
