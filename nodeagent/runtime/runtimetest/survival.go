package runtimetest

import (
	"errors"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// The strings passed to s.run and s.container are the steps of a script that the test image runs, such as "exit=4".
// s.wait(n) is a step that sleeps for n times s.Beat, the time in which a process makes visible progress.

func (s *suite) agentRestart() {
	stays := s.run("forever")
	ends := s.run(s.wait(2), "exit=4")
	pid := s.status(stays).PID
	s.Reopen(s.T)

	s.wantRunning(stays, pid)

	if e := s.exit(ends); e.Code != 4 {
		s.Errorf("got the exit %+v, want code 4", e)
	}
}

// runtimeCrash requires that the runtime reports everything that happened while it was
// down.
func (s *suite) runtimeCrash() {
	survivor := s.container("print=before", s.wait(8), "print=after", "forever")
	s.start(s.create(survivor))
	s.printed(survivor, "before")

	outOfMemory := s.container(s.wait(4), "print=ending", "oom")
	outOfMemory.MemoryLimit = 32 << 20
	s.start(s.create(outOfMemory))

	ends := s.container(s.wait(4), "print=ending", "exit=5")
	s.start(s.create(ends))

	ended := s.run("exit=6")
	s.exit(ended)

	created := s.create(s.container("exit=7"))

	events, err := s.Runtime.Events(s.Context())
	if err != nil {
		s.Fatal(err)
	}

	pid := s.status(survivor.ID).PID

	// Crash calls the function while the runtime is down. Its last sleep lets the containers that have printed "ending"
	// exit before the runtime is back.
	s.Crash(s.T, func() {
		s.waitUntilClosed(events)

		if _, err := s.Runtime.Status(s.Context(), survivor.ID); err == nil || errors.Is(err, runtime.ErrNotFound) {
			s.Errorf("status without a runtime: got %v, want another error than not found", err)
		}

		s.printed(survivor, "after")
		s.printed(outOfMemory, "ending")
		s.printed(ends, "ending")
		time.Sleep(s.Beat)
	})

	s.wantRunning(survivor.ID, pid)

	for id, want := range map[string]runtime.Exit{
		ends.ID:        {Code: 5},
		ended:          {Code: 6},
		outOfMemory.ID: {Code: 137, OOM: true},
	} {
		got := s.exit(id)

		// Only an exit during the crash may be lost. The container "ended" had exited before it.
		if id != ended && s.isLostWithCause(got) {
			continue
		}

		if got.Code != want.Code || got.OOM != want.OOM || got.Unknown {
			s.Errorf("exit of %s = %+v, want %+v", id, got, want)
		}

		if st := s.status(id); st.StartedAt.IsZero() || st.Exit.At.IsZero() {
			s.Errorf("status = %+v, want the times of start and exit", st)
		}
	}

	if st := s.status(created); st.State != runtime.Created {
		s.Errorf("status = %+v, want created", st)
	}

	s.start(created)

	if e := s.exit(created); e.Code != 7 {
		s.Errorf("started after the crash: got the exit %+v, want code 7", e)
	}
}

// isLostWithCause reports whether an exit is unknown, and the runtime has said that this may happen.
func (s *suite) isLostWithCause(exit runtime.Exit) bool {
	return exit == runtime.Exit{Unknown: true} && s.lacks(runtime.ExitCodes)
}

// lease requires that a container is killed when its lease expires, even if the runtime's
// daemon is down. A renewed lease keeps it running, and nothing starts without a lease.
// A lease is a file with the time until which the container may run, on the clock of lease.Boot.
func (s *suite) lease() {
	path := filepath.Join(s.TempDir(), "lease")

	if s.lacks(runtime.Lease) {
		c := s.container("forever")
		c.Lease = path
		s.wantRefusal(runtime.Lease, c)

		return
	}

	if _, err := s.Runtime.Start(s.Context(), s.createWithLease(path)); err == nil {
		s.Error("a container has started without a lease")
	}

	id, firstExpiry, secondExpiry := s.startAndRenew(path)

	// The runtime stays down until the container would have been killed without the renewal.
	s.Crash(s.T, func() { time.Sleep(firstExpiry + lease.CheckInterval + s.Beat - lease.Boot()) })

	// On a busy machine, the renewed lease may have expired too before the runtime is back.
	if st := s.status(id); st.State != runtime.Running && lease.Boot() < secondExpiry {
		s.Errorf("with a renewed lease: got %+v, want running", st)
	}

	if e := s.exit(id); e.Code != 137 && !s.isLostWithCause(e) {
		s.Errorf("got the exit %+v, want code 137", e)
	}

	if _, err := s.Runtime.Start(s.Context(), s.createWithLease(path)); err == nil {
		s.Error("a container has started with an expired lease")
	}
}

func (s *suite) createWithLease(path string) (id string) {
	c := s.container("forever")
	c.Lease = path

	return s.create(c)
}

// startAndRenew starts a container with a short lease, and renews that before it expires. If the machine is too
// busy for that, it starts another container with a longer lease.
func (s *suite) startAndRenew(path string) (id string, firstExpiry, secondExpiry time.Duration) {
	grant := func(until time.Duration) {
		if err := lease.Write(path, lease.Lease{Term: 1, Until: until}); err != nil {
			s.Fatal(err)
		}
	}

	for duration := time.Second; ; duration *= 2 {
		id = s.createWithLease(path)
		firstExpiry = lease.Boot() + duration
		secondExpiry = firstExpiry + duration + 4*s.Beat

		grant(firstExpiry)
		_, err := s.Runtime.Start(s.Context(), id)
		grant(secondExpiry)

		if lease.Boot() >= firstExpiry {
			continue
		}

		if err != nil {
			s.Fatal(err)
		}

		return id, firstExpiry, secondExpiry
	}
}

func (s *suite) many() {
	const containers, workers = 12, 4

	work := make(chan runtime.Container, containers)
	for range containers {
		c := s.container("forever")
		s.created = append(s.created, c.ID)
		work <- c
	}

	close(work)

	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for c := range work {
				if err := s.Runtime.Create(s.Context(), c); err != nil {
					s.Error(err)
				} else if _, err := s.Runtime.Start(s.Context(), c.ID); err != nil {
					s.Error(err)
				}
			}
		})
	}

	wg.Wait()

	all, err := s.Runtime.List(s.Context())
	if err != nil {
		s.Fatal(err)
	}

	for _, id := range s.created {
		if found := find(all, id); len(found) != 1 || found[0].State != runtime.Running {
			s.Errorf("%s is listed as %+v, want once as running", id, found)
		}
	}
}
