package server

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

const (
	// machineTimeout is shorter than the grace period of a disconnected node, so that probes
	// do not delay its health verdict.
	machineTimeout = 800 * time.Millisecond
	// machineRetry is when a second connection is tried. If the first packet is lost, the
	// kernel repeats it only after a second.
	machineRetry     = 300 * time.Millisecond
	machineInterval  = time.Second
	maxMachineProbes = 256
)

// machineProber checks whether the machines of unreachable nodes are running. It connects to
// their gossip ports by TCP at regular intervals.
type machineProber struct {
	dial        func(ctx context.Context, address string) error
	changed     wait.Signal // notified after a result has changed
	targetAdded wait.Signal

	mu        sync.Mutex
	probed    map[string]*machineProbe // by node
	updatedAt time.Time                // last call of setTargets
}

// machineProbe is the state of one machine.
type machineProbe struct {
	address string // host:port
	health  health.Machine
	next    time.Time // time of the next probe
	busy    bool
}

func newMachineProber(dial func(context.Context, string) error) *machineProber {
	return &machineProber{
		dial:        dial,
		changed:     wait.NewSignal(),
		targetAdded: wait.NewSignal(),
		probed:      map[string]*machineProbe{},
	}
}

// setTargets replaces the machines to probe, as host:port by node, and returns their current
// health.
func (m *machineProber) setTargets(addresses map[string]string) map[string]health.Machine {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.updatedAt = time.Now()
	out := make(map[string]health.Machine, len(addresses))
	for node := range m.probed {
		if _, wanted := addresses[node]; !wanted {
			delete(m.probed, node)
		}
	}

	for node, address := range addresses {
		probe := m.probed[node]
		if probe == nil || probe.address != address {
			probe = &machineProbe{address: address}
			m.probed[node] = probe
			m.targetAdded.Notify()
		}

		out[node] = probe.health
	}

	return out
}

// run probes the machines until ctx ends.
func (m *machineProber) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	slots := make(chan struct{}, maxMachineProbes)
	for {
		due, next := m.takeDue(time.Now())
		for _, p := range due {
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				return
			}

			wg.Go(func() {
				m.update(ctx, p)
				<-slots
			})
		}

		select {
		case <-ctx.Done():
			return
		case <-m.targetAdded:
		case <-next:
		}
	}
}

// takeDue returns the machines to probe now, and a channel that fires when to call it again;
// nil if only after a change. It removes targets that were not renewed in time.
func (m *machineProber) takeDue(now time.Time) (due []*machineProbe, next <-chan time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// The node controller calls setTargets regularly while this server leads. Without calls, another one may lead.
	if now.Sub(m.updatedAt) > health.ProbeExpiry {
		clear(m.probed)
	}

	if len(m.probed) > 0 {
		// Probes become due at different times. Polling four times per interval keeps each close to its schedule.
		next = time.After(machineInterval / 4)
	}

	for _, p := range m.probed {
		if !p.busy && !now.Before(p.next) {
			p.busy = true
			due = append(due, p)
		}
	}

	return due, next
}

func (m *machineProber) update(ctx context.Context, probe *machineProbe) {
	state := probeMachine(ctx, m.dial, probe.address)
	if ctx.Err() != nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	probe.busy = false
	probe.next = now.Add(machineInterval)
	if probe.health.State != state {
		probe.health = health.Machine{State: state, Since: now}
		m.changed.Notify()
	}
}

// probeMachine connects to an address up to twice, and returns the first result other than MachineSilent, if any.
func probeMachine(ctx context.Context, dial func(context.Context, string) error, address string) health.MachineState {
	ctx, cancel := stall.WithTimeout(ctx, machineTimeout)
	defer cancel()

	results := make(chan error, 2)
	connect := func() { results <- dial(ctx, address) }

	go connect()

	retry := time.AfterFunc(machineRetry, connect)
	defer retry.Stop()

	for range 2 {
		select {
		case err := <-results:
			if state := classifyDialError(err); state != health.MachineSilent {
				return state
			}
		case <-ctx.Done():
			return health.MachineSilent
		}
	}

	return health.MachineSilent
}

// classifyDialError returns whether the machine itself has answered. An ICMP "unreachable" of
// a router does not count.
func classifyDialError(err error) health.MachineState {
	switch {
	case err == nil:
		return health.MachineOpen
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET):
		return health.MachineRefused
	// This server lacks a resource, such as file descriptors. That is no evidence against the node (decision 61).
	case stall.IsExhausted(err):
		return health.MachineUnknown
	}

	return health.MachineSilent
}

func dialMachine(ctx context.Context, address string) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}

	return conn.Close()
}
