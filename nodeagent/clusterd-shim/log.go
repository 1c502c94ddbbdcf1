//go:build linux

package main

import (
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/containerd/log"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
)

// containerLog copies the two output streams of a container to one file. The runc library
// expects the paths of FIFOs. It gets the paths of this process's own pipes in /proc, so
// no file on disk and no other process is involved.
type containerLog struct {
	file    *logfile.Writer
	out     [2]*os.File // write ends of the pipes, until the library has opened them
	in      [2]*os.File // read ends
	drained chan struct{}
	closing sync.Once
}

func openLog(path string) (*containerLog, error) {
	file, err := logfile.Open(path)
	if err != nil {
		return nil, err
	}

	l := &containerLog{file: file, drained: make(chan struct{})}
	for i := range l.out {
		if l.in[i], l.out[i], err = os.Pipe(); err != nil {
			l.closeWriters()
			l.closeReaders()

			return nil, err
		}
	}

	var copies sync.WaitGroup
	for i, stream := range []string{logfile.Stdout, logfile.Stderr} {
		copies.Go(func() {
			if err := file.Copy(stream, l.in[i]); err != nil {
				log.L.WithError(err).WithField("log", path).WithField("stream", stream).Warn("output not copied")
			}
		})
	}

	go func() {
		copies.Wait()
		l.closeReaders()

		if err := file.Close(); err != nil {
			log.L.WithError(err).Warn("log not closed")
		}

		close(l.drained)
	}()

	return l, nil
}

// paths returns the paths of the pipes for stdout and stderr.
func (l *containerLog) paths() (stdout, stderr string) {
	path := func(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }
	return path(l.out[0]), path(l.out[1])
}

// closeWriters closes this process's write ends once the library has opened its own, so
// that the streams end with the container.
func (l *containerLog) closeWriters() {
	for _, f := range l.out {
		if f != nil {
			f.Close()
		}
	}
}

func (l *containerLog) closeReaders() {
	for _, f := range l.in {
		if f != nil {
			f.Close()
		}
	}
}

// waitUntilDrained waits until all output was copied, but not longer than timeout.
func (l *containerLog) waitUntilDrained(timeout time.Duration) {
	select {
	case <-l.drained:
	case <-time.After(timeout):
	}
}

// close stops copying the output of a removed container, even if another process still
// has its pipes open.
func (l *containerLog) close() {
	l.closing.Do(func() {
		go func() {
			l.waitUntilDrained(drainTimeout)
			l.closeReaders()
		}()
	})
}
