package cli

import (
	"io"
	"sync"
)

// Stderr is the standard error of a command. Goroutines and timers may share it.
// It drops writes after the command has ended.
type Stderr struct {
	mu     sync.Mutex
	to     io.Writer
	closed bool
}

func (s *Stderr) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closed {
		return len(b), nil
	}

	return s.to.Write(b)
}

// close waits for a write in progress.
func (s *Stderr) close() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.closed = true
}
