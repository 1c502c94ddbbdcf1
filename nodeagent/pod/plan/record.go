package plan

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Record is what the node remembers about a pod. It is part of the pod's checkpoint,
// so that a restarted agent continues where the previous one stopped.
type Record struct {
	Status api.PodStatus `json:"status"`
	// Containers has the history of each container, by name.
	Containers map[string]ContainerRecord `json:"containers,omitempty"`
	// MainStarted is whether the main container was created in the current sandbox.
	MainStarted bool `json:"main_started,omitempty"`
	// WasReady is whether the pod was ever ready, so clients may be connected to it.
	WasReady bool `json:"was_ready,omitempty"`
	Stop     Stop `json:"stop,omitzero"`
	// SandboxLoss is set when the runtime has lost what the containers share.
	SandboxLoss SandboxLoss `json:"sandbox_loss,omitzero"`
	// OOMKills counts killed processes, by container.
	OOMKills map[string]OOMKills `json:"oom_kills,omitempty"`
	// BootID is the node's boot in which the pod arrived, or the runtime last answered about it.
	BootID string `json:"boot_id,omitempty"`
	// Outcome is the final phase of a pod that ends without being asked to stop.
	Outcome api.Phase `json:"outcome,omitempty"`

	// LeaseTerm is the term of the node's run lease in which the pod started. That lease is the leader's time-limited
	// permission to run stateful pods (decision 37).
	LeaseTerm int64 `json:"lease_term,omitempty"`
	// Isolated is whether that lease has expired. The pod then never runs again here.
	Isolated bool `json:"isolated,omitempty"`
	// AckedTerm is the start term for which the API server has acknowledged that the
	// pod starts. See StartTerm.
	AckedTerm int64 `json:"acked_term,omitempty"`
}

// Durable returns the part of the record that must survive a power failure. It leaves out what ends with the
// containers: the results of health checks, readiness, and the status of each container, which is computed again.
func (r Record) Durable() Record {
	r.WasReady = false
	r.Status.Ready = false
	r.Status.ReadyAt = time.Time{}
	r.Status.Primary = nil
	r.Status.Failing = nil
	r.Status.Reason = ""
	r.Status.Message = ""
	r.Status.Containers = nil
	r.Status.Facts = api.PodFacts{}

	containers := make(map[string]ContainerRecord, len(r.Containers))

	for name, c := range r.Containers {
		c.Healthy = false
		c.Answered = false
		c.FailingSince = time.Time{}
		c.Start = CheckResults{}
		c.Ready = CheckResults{}
		c.Live = CheckResults{}
		c.Primary = PrimaryRecord{}
		containers[name] = c
	}

	r.Containers = containers

	return r
}

// ContainerRecord is the history of one container. Each start of the container is a
// new run with its own attempt number.
type ContainerRecord struct {
	Attempt int `json:"attempt,omitempty"` // of the current run, counted from 0
	// Failures is the number of failed runs in a row.
	Failures int `json:"failures,omitempty"`
	// NotBefore is the end of the restart backoff.
	NotBefore time.Time  `json:"not_before,omitzero"`
	LastExit  *api.Exit  `json:"last_exit,omitempty"`
	Reason    api.Reason `json:"reason,omitempty"` // why the last run ended
	Message   string     `json:"message,omitempty"`
	// CheckStatus is the HTTP status code of the check for which the last run was restarted.
	CheckStatus int `json:"check_status,omitempty"`
	// Completed is whether an init container has succeeded.
	Completed bool `json:"completed,omitempty"`
	Healthy   bool `json:"healthy,omitempty"`
	// Answered is whether the program has answered a health check of the current run, with
	// success or failure. Before that, it may still be starting.
	Answered bool `json:"answered,omitempty"`
	// FailingSince is when the container stopped being healthy, if the other pods of its app may share the fault. It
	// outlasts the restarts for the check, and ends when the container is healthy or exits by itself.
	FailingSince time.Time `json:"failing_since,omitzero"`

	// Start, Ready and Live are the results of the current run's health checks.
	Start CheckResults `json:"start,omitzero"`
	Ready CheckResults `json:"ready,omitzero"`
	Live  CheckResults `json:"live,omitzero"`

	// Primary is the result of the check health.primary, which finds the primary among the pods of a stateful app.
	Primary PrimaryRecord `json:"primary,omitzero"`

	Termination Termination `json:"termination,omitzero"`
}

// Termination is how far the node is with stopping a run.
type Termination struct {
	// RequestedAt is when the stop was requested, and later when the signal was sent. Zero: the run keeps running.
	RequestedAt time.Time `json:"requested_at,omitzero"`
	Stage       Stage     `json:"stage,omitempty"`
	PreStopAt   time.Time `json:"pre_stop_at,omitzero"` // start of pre_stop, and so of the grace period
	Message     string    `json:"message,omitempty"`
	Advice      string    `json:"advice,omitempty"`       // for the end of the message
	CheckStatus int       `json:"check_status,omitempty"` // HTTP status code of the check that has failed
	// Reason is empty for a failed health check.
	Reason api.Reason `json:"reason,omitempty"`
	Killed bool       `json:"killed,omitempty"` // SIGKILL was sent
}

// Stage is what a Termination does next.
type Stage string

// The stages, in their order.
const (
	StageRequested Stage = "requested"
	StagePreStop   Stage = "pre_stop" // waits for that command
	StageSignal    Stage = "signal"   // sends the stop signal
	StageSignalled Stage = ""         // waits for the exit, or the end of the grace period
)

// Stop is how far the node is with stopping a pod.
type Stop struct {
	RequestedAt time.Time `json:"requested_at,omitzero"` // zero: the pod keeps running
	// SignalAt is the start of the grace period. Containers are signalled after that.
	SignalAt time.Time `json:"signal_at,omitzero"`
	// NodeShutdown is whether the pod stops only because its node shuts down.
	NodeShutdown bool `json:"node_shutdown,omitempty"`
}

// DrainDeadline returns when the containers of a pod are signalled, even if its connections are not drained.
func (s Stop) DrainDeadline(pod *api.Pod) time.Time {
	// Pending requests may take as long as the grace period. In a shutdown they get less, because systemd limits the
	// total time, and the program still needs its grace period after the signal.
	forRequests := gracePeriodOf(pod)
	if s.NodeShutdown {
		forRequests = min(forRequests, maxShutdownDrain)
	}

	return s.RequestedAt.Add(max(DrainTimeout, forRequests))
}

// StartGracePeriod records when a container has received the signal of a step. The time that a slow agent or
// runtime needed to deliver it is not taken from the grace period. Only pre_stop uses a part of that.
func (r *Record) StartGracePeriod(s Step, now time.Time) {
	c, ok := r.Containers[s.Container]
	if !ok || s.Arg == sigkill {
		return
	}

	delay := now.Sub(c.Termination.RequestedAt)

	// The pod's grace period follows the main container, which is signalled first. Sidecars share what is left of it.
	if s.Container == api.MainContainer && !r.Stop.SignalAt.IsZero() {
		r.Stop.SignalAt = r.Stop.SignalAt.Add(delay)
	}

	if !c.Termination.PreStopAt.IsZero() {
		c.Termination.PreStopAt = c.Termination.PreStopAt.Add(delay)
	}

	c.Termination.RequestedAt = now
	r.Containers[s.Container] = c
}

// Undo reverts what a plan recorded about steps that were not carried out.
func (r *Record) Undo(steps []Step) {
	for _, s := range steps {
		c, ok := r.Containers[s.Container]
		switch {
		case s.Action != SignalContainer || !ok:
			continue
		case s.Arg == sigkill && c.Termination.Killed:
			// Only the final kill is repeated. The earlier stop signal and its grace period still count.
			c.Termination.Killed = false
		case !c.Termination.PreStopAt.IsZero():
			c.Termination.Stage = StageSignal // pre_stop has had its effect, and must not run again
		default:
			c.Termination = Termination{}
		}

		r.Containers[s.Container] = c
	}
}
