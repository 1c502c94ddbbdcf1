package runtimetest

import (
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// usage requires that the resource usage of a container is measured while it is running,
// and not afterwards.
func (s *suite) usage() {
	const memory = 24 << 20

	// The container writes a file of 8 MiB, and then uses a fifth of a core and 24 MiB of memory.
	c := s.container("fill=8388608", "use=200,25165824", "print=busy", "forever")
	c.MemoryLimit = 8 * memory
	s.start(s.create(c))
	s.printed(c, "busy")

	start := time.Now()

	before, err := s.Runtime.Usage(s.Context(), c.ID)
	if err != nil {
		s.Fatal(err)
	}

	var after runtime.Usage

	testkit.Eventually(s.T, "the container has used more CPU time", func() bool {
		if after, err = s.Runtime.Usage(s.Context(), c.ID); err != nil {
			s.Fatal(err)
		}

		return after.CPU-before.CPU > s.Beat/2
	})

	// This finds a wrong unit.
	elapsed := time.Since(start)
	if used := after.CPU - before.CPU; used > 10*elapsed {
		s.Errorf("used %s of CPU time in %s, want about a fifth", used, elapsed)
	}

	if after.Memory < memory || after.Memory > 4*memory {
		s.Errorf("reports %d bytes of memory, uses %d", after.Memory, memory)
	}

	hasStartTime := after.StartedAt.Equal(s.status(c.ID).StartedAt)
	if after.MemoryUsage < after.Memory || after.MemoryLimit != c.MemoryLimit || !hasStartTime {
		s.Errorf("reports %+v, want memory of at least %d, a limit of %d, and the time of its start",
			after, after.Memory, c.MemoryLimit)
	}

	if err := s.Runtime.RemoveLayer(s.Context(), c.ID); err != nil { // it runs, so its files stay
		s.Fatal(err)
	}

	const file = 8 << 20
	if n, err := s.Runtime.DiskUsage(s.Context(), c.ID); err != nil || n.Bytes < file || n.Bytes > 2*file {
		s.Errorf("disk usage = %+v (%v), want %d to %d bytes", n, err, file, 2*file)
	}

	if _, err := s.Runtime.DiskUsage(s.Context(), "absent"); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("disk usage of a missing container: got %v, want %v", err, runtime.ErrNotFound)
	}

	if err := s.Runtime.Signal(s.Context(), c.ID, "SIGKILL"); err != nil {
		s.Fatal(err)
	}

	s.exit(c.ID)

	if err := s.Runtime.RemoveLayer(s.Context(), c.ID); err != nil {
		s.Fatal(err)
	}

	if n, err := s.Runtime.DiskUsage(s.Context(), c.ID); err != nil || n.Bytes != 0 {
		s.Errorf("disk usage without the layer = %+v (%v), want 0", n, err)
	}

	if exit := s.status(c.ID).Exit; exit.Code != 137 {
		s.Errorf("exit without the layer = %+v, want code 137", exit)
	}

	if _, err := s.Runtime.Usage(s.Context(), c.ID); !errors.Is(err, runtime.ErrNotRunning) {
		s.Errorf("of one that has ended: got %v, want %v", err, runtime.ErrNotRunning)
	}

	if _, err := s.Runtime.Usage(s.Context(), "absent"); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("of an absent one: got %v, want %v", err, runtime.ErrNotFound)
	}
}
