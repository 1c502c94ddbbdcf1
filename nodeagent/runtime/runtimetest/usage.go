package runtimetest

import (
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// usage requires that the resource usage of a container is measured while it is running,
// and not afterwards.
func (s *suite) usage() {
	const memory = 24 << 20
	c := s.container("fill=8388608", "use=200,25165824", "print=busy", "forever")
	c.MemoryLimit = 8 * memory
	s.start(s.create(c))
	s.printed(c, "busy")

	before, err := s.Runtime.Usage(s.Context(), c.ID)
	if err != nil {
		s.Fatal(err)
	}

	time.Sleep(20 * s.Beat)

	after, err := s.Runtime.Usage(s.Context(), c.ID)
	if err != nil {
		s.Fatal(err)
	}

	if used := after.CPU - before.CPU; used <= 0 || used > 20*s.Beat*10 {
		s.Errorf("used %s of CPU time in %s", used, 20*s.Beat)
	}

	if after.Memory < memory || after.Memory > 4*memory {
		s.Errorf("reports %d bytes of memory, uses %d", after.Memory, memory)
	}

	if after.MemoryUsage < after.Memory || after.MemoryLimit != c.MemoryLimit ||
		time.Since(after.StartedAt) < 20*s.Beat || time.Since(after.StartedAt) > time.Hour {
		s.Errorf("reports %+v, want memory of at least %d, a limit of %d, and the time of its start",
			after, after.Memory, c.MemoryLimit)
	}

	const file = 8 << 20
	if n, err := s.Runtime.DiskUsage(s.Context(), c.ID); err != nil || n.Bytes < file || n.Bytes > 2*file {
		s.Errorf("%+v on disk, and wrote %d: %v", n, file, err)
	}

	if _, err := s.Runtime.DiskUsage(s.Context(), "absent"); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("disk usage of a missing container: %v", err)
	}

	if err := s.Runtime.Signal(s.Context(), c.ID, "SIGKILL"); err != nil {
		s.Fatal(err)
	}

	s.exit(c.ID)

	if _, err := s.Runtime.Usage(s.Context(), c.ID); !errors.Is(err, runtime.ErrNotRunning) {
		s.Errorf("of one that has ended: %v", err)
	}

	if _, err := s.Runtime.Usage(s.Context(), "absent"); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("of an absent one: %v", err)
	}
}
