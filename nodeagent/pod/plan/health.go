package plan

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Kinds of health checks, as the pod's spec names them. If a pod declares neither a
// ready nor a live check, a single health check serves both purposes.
const (
	checkHealth = "health"
	checkStart  = "start"
	checkReady  = "ready"
	checkLive   = "live"

	// CheckPrimary tells whether the pod is the primary of its app. It is no verdict on health.
	CheckPrimary = "primary"
)

// HealthOf returns the health checks of a container's run, or nil. In a member of a stateful app, the single check
// (checkHealth) decides only about readiness: it fails while the peers are down, and a restart would not help.
func HealthOf(pod *api.Pod, declared *api.Health, run runtime.Status) *api.Health {
	h := addImageCheck(declared, run)
	if h == nil || !pod.Spec.HasPeers {
		return h
	}

	return &api.Health{
		GracePeriod: h.GracePeriod,
		Start:       h.Start,
		Ready:       h.Readiness(),
		Live:        h.Live,
		Primary:     h.Primary,
	}
}

// CheckOf returns the check of a kind, or nil.
func CheckOf(h *api.Health, kind string) *api.Check {
	switch kind {
	case checkStart:
		return api.Deref(h).Start
	case checkLive:
		return h.Liveness()
	case CheckPrimary:
		return api.Deref(h).Primary
	case CheckPorts:
		return &portCheck
	}

	return h.Readiness()
}

// kindOf returns checkHealth if a single check serves both readiness and liveness, and otherwise kind.
func kindOf(h *api.Health, kind string) string {
	if h := api.Deref(h); h.Ready == nil && h.Live == nil {
		return checkHealth
	}

	return kind
}

// thresholdOf returns how many failures in a row make a check fail.
func thresholdOf(c *api.Check) int { return max(api.Deref(api.Deref(c).Threshold), 1) }

// CheckResults summarizes the results of one check for the current run. It is part of
// the ContainerRecord, which is saved on disk, so a restarted agent continues to count.
type CheckResults struct {
	Passed   bool   `json:"passed,omitempty"`   // the last check passed
	Failures int    `json:"failures,omitempty"` // in a row
	Error    string `json:"error,omitempty"`    // of the last failure
	Status   int    `json:"status,omitempty"`   // HTTP status code of the last failure, if it had one
	Refused  bool   `json:"refused,omitempty"`  // the last failure was a refused connection
}

func (r *CheckResults) add(err error) {
	if err == nil {
		*r = CheckResults{Passed: true}
		return
	}

	*r = CheckResults{Failures: r.Failures + 1, Error: err.Error(), Refused: errors.Is(err, syscall.ECONNREFUSED)}
	if answer, ok := errors.AsType[statusError](err); ok {
		r.Status = answer.StatusCode()
	}
}

// statusError is the error of an HTTP check that the program has answered.
type statusError interface {
	error
	StatusCode() int
}

// startupTime is how long a program may take until it answers a health check, unless the container declares a start
// check. After this time, failed checks cause a restart.
const startupTime = 5 * time.Minute

// rejection is an error of a check that knows whether the program has refused the check, as with HTTP status 404. More
// time to start would not help such a program.
type rejection interface {
	error
	IsRejection() bool
}

// AddCheckResult records the result of a check of the current run, which was started at startedAt.
//
// Enough failures of a start or live check restart the container. A starting container is checked more often than
// declared, which must not restart it sooner. So at most one failure counts for each declared interval since the start.
func (c *ContainerRecord) AddCheckResult(h *api.Health, kind string, err error, at, startedAt time.Time) {
	if kind == CheckPrimary {
		c.addPrimaryResult(h.Primary, err, at)
		return
	}

	// The program counts as having answered once it has passed or rejected a check, or has been healthy. Any other
	// failure may mean that it is still starting.
	answer, isAnswer := errors.AsType[rejection](err)
	isRejected := isAnswer && answer.IsRejection()
	c.Answered = c.Answered || c.Healthy || isRejected || err == nil

	if kind == checkStart {
		c.Start.add(err)
		c.Start.Failures = min(c.Start.Failures, intervalsSince(h.Start, at, startedAt))
	}

	if kind == checkReady || kind == checkHealth || kind == CheckPorts {
		c.Ready.add(err)
	}

	if kind == checkLive || kind == checkHealth {
		live := h.Liveness()
		c.Live.add(err)
		c.Live.Failures = min(c.Live.Failures, intervalsSince(live, at, startedAt))

		grace := h.GracePeriod.D()
		if !c.Answered {
			grace = max(grace, startupTime)
		}

		// Within the grace period, the count stops at a third of the threshold. So the container is not restarted yet,
		// and has most of the threshold left afterwards.
		if at.Before(startedAt.Add(grace)) {
			c.Live.Failures = min(c.Live.Failures, thresholdOf(live)/3)
		}
	}
}

// addPrimaryResult takes the role with the first success, and gives it up at the threshold of failures.
func (c *ContainerRecord) addPrimaryResult(check *api.Check, err error, at time.Time) {
	switch {
	case err == nil:
		c.Primary = PrimaryRecord{Since: orTime(c.Primary.Since, at.UTC())}
	case c.Primary.Since.IsZero(): // a standby has no role to lose
	case c.Primary.Failures+1 < thresholdOf(check):
		c.Primary.Failures++
	default:
		c.Primary = PrimaryRecord{}
	}
}

// PrimaryRecord says since when the current run is the primary. It is zero in a standby, so failed checks
// write no checkpoint.
type PrimaryRecord struct {
	Since    time.Time `json:"since,omitzero"`
	Failures int       `json:"failures,omitempty"` // in a row
}

// intervalsSince returns how many checks the declared delay and interval allow from startedAt until at.
func intervalsSince(c *api.Check, at, startedAt time.Time) int {
	interval, _ := c.Intervals()
	return 1 + int((at.Sub(startedAt)-c.Delay.D())/max(interval, time.Millisecond))
}

// hasStarted reports whether the start check of the current run has passed, if any.
func (c ContainerRecord) hasStarted(h *api.Health) bool {
	return api.Deref(h).Start == nil || c.Start.Passed
}

// isAwaited reports whether the readiness of the container waits for a check of a kind. It waits for the start check,
// and for the ready or health check while the container is not healthy.
func (c ContainerRecord) isAwaited(kind string) bool {
	return kind == checkStart || (kind != checkLive && kind != CheckPrimary && !c.Healthy)
}

// isPassing reports whether the last check of a kind has passed, for the kinds that judge a started container.
func (c ContainerRecord) isPassing(kind string) bool {
	switch kind {
	case checkHealth, checkReady:
		return c.Ready.Passed
	case checkLive:
		return c.Live.Passed
	}

	return false
}

// IsEarlyCheck reports whether a check is one of the first, whose failure does not count because most
// programs need that long to listen.
func (c ContainerRecord) IsEarlyCheck(kind string, state CheckState, at time.Time) bool {
	const earlyPeriod = 50 * time.Millisecond

	return c.isAwaited(kind) && at.Sub(state.FirstAt) < earlyPeriod
}

// decideRestart returns why the current run must be restarted because of its health, or the
// zero value. The start check decides until it has passed, and the live check from then on.
func (c ContainerRecord) decideRestart(h *api.Health, now time.Time) (t Termination) {
	check := h.Liveness()
	kind := kindOf(h, checkLive)
	failed := c.Live
	advice := "set health.start, or increase health.grace_period"

	if !c.hasStarted(h) {
		check = h.Start
		kind = checkStart
		failed = c.Start
		advice = "increase health.start.threshold"
	}

	if check == nil || failed.Failures < thresholdOf(check) {
		return Termination{}
	}

	t = Termination{
		RequestedAt: now,
		Stage:       StageRequested,
		Message:     fmt.Sprintf("%d %s checks failed in a row: %s", failed.Failures, kind, failed.Error),
		CheckStatus: failed.Status,
	}
	if !c.Answered && !c.Healthy {
		t.Advice = ". If it needs more time to start, " + advice
	}

	return t
}

// superviseContainer looks after a running container: disk usage, health checks, and how long it has been healthy.
// If its checks have failed, it stops the container, whose exit then causes the restart.
func (p *planner) superviseContainer(name string, r runtime.Status) {
	p.killForDiskUsage(name, r)

	if p.isInit(name) {
		return // init containers have no health checks
	}

	p.resetFailures(name, r)
	p.evaluateChecks(name, r)
	p.clearRecoveredCrash(name, r)
	p.scheduleChecks(name, r)

	if !p.container(name).Termination.RequestedAt.IsZero() {
		p.stopContainer(name)
	}
}

// resetFailures forgets the failures of a container once it has run for restart.reset_after. It also clears them
// from Status.Fatal, the reported cause for which the pod cannot run.
func (p *planner) resetFailures(name string, r runtime.Status) {
	c := p.container(name)
	if c.Failures == 0 {
		return
	}

	resetAt := p.believe(r.StartedAt).Add(p.restartPolicy().ResetAfter.D())
	if !p.hasReached(resetAt) {
		p.requeueAt(resetAt)
		return
	}

	c.Failures = 0
	c.Reason = ""
	c.Message = ""
	p.setContainer(name, c)
	p.clearFatal(name, api.ReasonCrashLoop, api.ReasonOutOfMemory, api.ReasonUnhealthy)
}

// clearRecoveredCrash stops reporting a healthy container as crashing once it has run for recoveredAfter.
func (p *planner) clearRecoveredCrash(name string, r runtime.Status) {
	if !p.container(name).Healthy || p.record.Status.Fatal == nil {
		return
	}

	recoveredAt := p.believe(r.StartedAt).Add(recoveredAfter)
	if !p.hasReached(recoveredAt) {
		p.requeueAt(recoveredAt)
		return
	}

	p.clearFatal(name, api.ReasonCrashLoop, api.ReasonOutOfMemory, api.ReasonUnhealthy)
}

// evaluateChecks updates the health of a running container from its check results, and
// requests its stop if it must be restarted.
func (p *planner) evaluateChecks(name string, r runtime.Status) {
	c := p.container(name)
	if !c.Termination.RequestedAt.IsZero() {
		return // its checks have ended, so their results are outdated
	}

	h := p.health(name)
	ready := h.Readiness()
	switch {
	case !c.hasStarted(h), p.awaitsPorts(name):
	case ready == nil:
		// Without a check, running means healthy. After a crash, the container must first run for settlePeriod.
		// Otherwise a container in a crash loop would get traffic at each start.
		settledAt := p.believe(r.StartedAt).Add(settlePeriod)
		c.Healthy = c.Healthy || c.Failures == 0 || p.hasReached(settledAt)

		if !c.Healthy {
			p.requeueAt(settledAt)
		}
	case c.Ready.Passed:
		if !c.Healthy {
			p.addEvent(api.ReasonHealthy, "%s passes its %s check", name, kindOf(h, checkReady))
		}

		c.Healthy = true
		c.FailingSince = time.Time{}

		// Only a single check proves the recovery. A separate live check may still fail while the ready check passes.
		if kindOf(h, checkLive) == checkHealth {
			p.clearFatal(name, api.ReasonUnhealthy)
		}
	case c.Healthy && c.Ready.Failures >= thresholdOf(ready):
		c.Healthy = false
		p.addWarning(api.ReasonUnhealthy, "%s fails its %s check: %s", name, kindOf(h, checkReady), c.Ready.Error)

		if p.mayShareFault(name) {
			c.FailingSince = p.now.UTC()
		}
	}

	// The count stops short of the threshold. When a database returns, the first pod that passes ends the wait of the
	// next one, which must get time to pass too.
	if p.isSpared(c) {
		c.Live.Failures = min(c.Live.Failures, thresholdOf(h.Liveness())*2/3)
	}

	if t := c.decideRestart(h, p.now); !t.RequestedAt.IsZero() {
		c.Termination = t
		c.Healthy = false // it gets no traffic while pre_stop and the grace period last
	}

	p.setContainer(name, c)
}

// describeFailingCheck returns which check a running container fails, or "", and its HTTP status code, or 0.
func (s *state) describeFailingCheck(name string) (message string, status int) {
	const format = "%s fails its %s check: %s"

	c := s.container(name)
	h := s.health(name)
	ready := h.Readiness()

	// The port is closed because the node has restarted the container. The cause is what the previous run has failed.
	isClosedByRestart := c.Reason == api.ReasonUnhealthy && s.record.WasReady && !c.Answered && !c.Healthy &&
		(c.Start.Refused || c.Ready.Refused)

	switch {
	case isClosedByRestart:
		return c.Message + ". It has restarted, and does not listen yet", c.CheckStatus
	case !c.hasStarted(h):
		// The threshold of a start check may allow minutes. Users learn of the failures before that.
		if c.Start.Failures >= min(thresholdOf(h.Start), crashLoopFailures) {
			return fmt.Sprintf(format, name, checkStart, c.Start.Error), c.Start.Status
		}
	case ready != nil && !c.Healthy && c.Ready.Failures >= thresholdOf(ready):
		return fmt.Sprintf(format, name, kindOf(h, checkReady), c.Ready.Error), c.Ready.Status
	case s.awaitsPorts(name) && c.Ready.Failures >= thresholdOf(&portCheck):
		return name + " listens on no port of its services: " + c.Ready.Error, 0
	}

	return "", 0
}

// scheduleChecks runs the health checks of a running container that are due.
func (p *planner) scheduleChecks(name string, r runtime.Status) {
	c := p.container(name)
	h := p.health(name)
	awaitsPorts := p.awaitsPorts(name)
	hasChecks := h != nil || awaitsPorts

	if !hasChecks || !c.Termination.RequestedAt.IsZero() {
		return
	}

	kinds := []string{checkReady, checkLive, CheckPrimary}
	switch {
	case !c.hasStarted(h):
		kinds = []string{checkStart}
	case kindOf(h, checkReady) == checkHealth:
		kinds = []string{checkHealth, CheckPrimary}
	}

	if awaitsPorts {
		kinds = append(kinds, CheckPorts)
	}

	for _, kind := range kinds {
		check := CheckOf(h, kind)
		if check == nil {
			continue
		}

		state := p.observed.Checks[CheckKey(name, kind)]
		if state.Attempt != c.Attempt {
			state = CheckState{}
		}

		if state.Running {
			continue
		}

		firstAt := p.believe(r.StartedAt).Add(check.Delay.D())

		dueAt := state.nextAt(firstAt, p.computeCheckDelay(name, kind, check, r, state))
		if !p.hasReached(dueAt) {
			p.requeueAt(dueAt)
			continue
		}

		p.addSteps(Step{Action: RunCheck, Container: name, Attempt: c.Attempt, Arg: kind})
	}
}

// computeCheckDelay returns the time from the last check of a kind until the next one.
func (p *planner) computeCheckDelay(name, kind string, check *api.Check, r runtime.Status, s CheckState) time.Duration {
	c := p.container(name)
	interval, steadyInterval := check.Intervals()

	// Once a pod has been ready for a while, its passing checks slow down to the steady interval.
	if steadyInterval > interval && c.isPassing(kind) && p.wasSteady(r, s.LastAt) {
		interval += untilSlot(p.pod.Meta.UID+CheckKey(name, kind), s.LastAt.Add(interval), steadyInterval)
	}

	// Once the program has answered, each failure of the single check counts towards a restart. More checks would
	// then restart it sooner than declared.
	age := clock.Since(r.StartedAt, s.LastAt)
	mayRestart := kind == checkHealth && c.Answered
	isStarting := age < startupTime && !mayRestart

	switch {
	case !c.isAwaited(kind): // running it more often would not make the pod ready sooner
		return interval
	case p.pod.Spec.Wake != nil: // the pod wakes a sleeping app, so requests are waiting for it
		return min(s.startupDelay(interval), s.wakeDelay())
	case isStarting && len(check.Exec) == 0: // a command costs far more than a connection
		return min(s.startupDelay(interval), slowStartDelay(age))
	}

	return s.startupDelay(interval)
}

// steadyAfter is how long a pod must be ready until its checks may slow down. Rollouts judge a new pod in that time:
// it covers the default of update.healthy_for and its usual values.
const steadyAfter = 30 * time.Second

// wasSteady reports whether, at a time, the pod had been ready and a run had lasted for steadyAfter. A member
// of a stateful app is never steady, because failovers, updates and drains count the ready members.
func (s *state) wasSteady(r runtime.Status, at time.Time) bool {
	status := s.record.Status
	readyFor := min(clock.Since(status.ReadyAt, at), clock.Since(r.StartedAt, at))

	return s.pod.Spec.Ordinal == nil && status.Ready && readyFor >= steadyAfter
}

// untilSlot returns the time from at until the next slot of a check. Slots repeat with the interval, at an offset
// that depends on the key. So pods that have started together, or whose agent has, are not checked together.
func untilSlot(key string, at time.Time, interval time.Duration) time.Duration {
	sum := sha256.Sum256([]byte(key))
	offset := time.Duration(binary.BigEndian.Uint64(sum[:]) % uint64(interval))
	slot := at.Truncate(interval).Add(offset)

	return (slot.Sub(at) + interval) % interval
}

// CheckState is when this agent has run the checks of one kind.
type CheckState struct {
	Attempt int // run of the container
	Running bool
	FirstAt time.Time // when the first check began
	LastAt  time.Time // when the last check ended; zero: none has
}

// CheckKey returns the key of a check in Observed.Checks.
func CheckKey(container, kind string) string { return container + " " + kind }

// nextAt returns when the next check is due. The first is due at firstAt.
func (s CheckState) nextAt(firstAt time.Time, delay time.Duration) time.Time {
	if s.LastAt.IsZero() {
		return firstAt
	}

	return s.LastAt.Add(delay)
}

// startupDelay returns the delay after the last check of a container that is not ready yet: 10 ms plus the time since
// the first check. So it doubles with each check, up to the declared interval, and grows faster if checks are slow.
func (s CheckState) startupDelay(interval time.Duration) time.Duration {
	const firstDelay = 10 * time.Millisecond

	return min(firstDelay+min(s.LastAt.Sub(s.FirstAt), interval), interval)
}

// slowStartDelay limits startupDelay in a container that has run for age. A rollout waits for one start in each wave,
// and notices it at most 250 ms, or 2.5%, late. With the default interval, a program that never starts gets about 80
// more checks for that.
func slowStartDelay(age time.Duration) time.Duration { return max(250*time.Millisecond, age/40) }

// wakeDelay limits startupDelay in a pod for which requests wait. They wait at most 25 ms, or 5%, longer than the
// program needs to start. That takes about 100 checks for a start of 30 s.
func (s CheckState) wakeDelay() time.Duration {
	return max(25*time.Millisecond, s.LastAt.Sub(s.FirstAt)/20)
}
