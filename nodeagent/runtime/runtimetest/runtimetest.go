// Package runtimetest is the conformance suite for implementations of runtime.Runtime. It
// uses the toolbox image (see toolbox and fake.Toolbox). The arguments of its containers
// are scripts that simulated and real containers can run.
package runtimetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Node is a runtime under test with its environment.
type Node struct {
	Runtime runtime.Runtime
	Image   string        // reference of the toolbox image, which is on the node
	Beat    time.Duration // time in which a process makes visible progress

	// SandboxDir is the directory for NewSandbox. The runtime must see mounts below it. Empty: containers are
	// simulated.
	SandboxDir string
	// Crash kills the runtime, calls during while it is down, and restarts it. Containers
	// must keep running.
	Crash func(t *testing.T, during func())
	// Reopen replaces Runtime, like a restart of the agent does.
	Reopen func(t *testing.T)
	// Archive returns an image in OCI layout with at least one layer.
	Archive func(t *testing.T) []byte
	// Leaks returns the remains of removed containers. Optional.
	Leaks func() []string
}

// part is a test of the suite.
type part struct {
	name string
	test func(s *suite)
}

// agentRestart is the part that runs alone, because opening a runtime may change settings of the whole process.
const agentRestart = "AgentRestart"

// commonParts work with simulated and with real containers.
var commonParts = []part{
	{"Many", (*suite).many},
	{"Life", (*suite).life},
	{"CreateIsIdempotent", (*suite).createIsIdempotent},
	{"CreateNeedsItsImage", (*suite).createNeedsItsImage},
	{"CannotStart", (*suite).cannotStart},
	{"Signals", (*suite).signals},
	{"Absent", (*suite).absent},
	{"RemoveKills", (*suite).removeKills},
	{"OOM", (*suite).oom},
	{"OOMOfChild", (*suite).oomOfChild},
	{"OOMKills", (*suite).oomKills},
	{"Usage", (*suite).usage},
	{"PIDLimit", (*suite).pidLimit},
	{"User", (*suite).user},
	{"ForbiddenRoot", (*suite).forbiddenRoot},
	{"ReadOnlyRoot", (*suite).readOnlyRoot},
	{"Rights", (*suite).rights},
	{"Devices", (*suite).devices},
	{"Logs", (*suite).logs},
	{"Events", (*suite).events},
	{"Exec", (*suite).exec},
	{"Held", (*suite).held},
	{"DebugContainer", (*suite).debugContainer},
	{"ExecStdin", (*suite).execStdin},
	{"ExecTerminal", (*suite).execTerminal},
	{"ExecEnds", (*suite).execEnds},
	{"Images", (*suite).images},
	{"ImageCheck", (*suite).imageCheck},
	{"Handover", (*suite).handover},
	{"StalledTransfer", (*suite).stalledTransfer},
	{"OmittedLayers", (*suite).omittedLayers},
	{"RuntimeCrash", (*suite).runtimeCrash},
	{"Lease", (*suite).lease},
	{"Info", (*suite).describesItself},
	{"Pods", (*suite).podLife},
	{agentRestart, (*suite).agentRestart},
}

// Short has the names of the parts that show in a few seconds whether a real runtime works.
var Short = []string{"Info", "Life", "Logs", "Exec", "Lease", "Pods", "Sidecars", "NodeSettings", "UserNamespaces"}

// Simulated returns the names of the parts that need no real containers.
func Simulated() []string { return listNames(commonParts) }

func listNames(parts []part) (names []string) {
	for _, p := range parts {
		names = append(names, p.name)
	}

	return names
}

// Run runs the parts with the names, such as Short, or all parts. They run in parallel, so open must return a node
// that no other part is using. A part that needs a capability which the runtime lacks requires a refusal.
func Run(t *testing.T, open func(t *testing.T) *Node, names ...string) {
	parts := slices.Concat(commonParts, kernelParts)

	all := listNames(parts)
	if len(names) == 0 {
		names = all
	}

	for _, name := range names {
		i := slices.Index(all, name)
		if i < 0 {
			t.Fatalf("the suite has no part %s, only %v", name, all)
		}

		t.Run(name, func(t *testing.T) {
			if name != agentRestart {
				t.Parallel()
			}

			runPart(t, open(t), parts[i].test)
		})
	}
}

func runPart(t *testing.T, node *Node, test func(*suite)) {
	info, err := node.Runtime.Info(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	s := &suite{T: t, Node: node, info: info}
	defer s.end()

	test(s)
}

type suite struct {
	*testing.T
	*Node

	info    runtime.Info
	created []string // IDs of the containers to remove at the end
	pods    []string // UIDs of the pods to remove after them
}

func (s *suite) create(c runtime.Container) string {
	s.Helper()

	c.Sandbox.Privileged = c.Security.Privileged // the pods of such containers have no others

	s.created = append(s.created, c.ID)
	if err := s.Runtime.Create(s.Context(), c); err != nil {
		s.Fatal(err)
	}

	return c.ID
}

// run creates and starts a toolbox container.
func (s *suite) run(script ...string) string {
	s.Helper()

	id := s.create(s.container(script...))
	s.start(id)

	return id
}

func (s *suite) start(id string) runtime.Status {
	s.Helper()

	st, err := s.Runtime.Start(s.Context(), id)
	if err != nil {
		s.Fatal(err)
	}

	return st
}

func (s *suite) status(id string) runtime.Status {
	s.Helper()

	st, err := s.Runtime.Status(s.Context(), id)
	if err != nil {
		s.Fatal(err)
	}

	return st
}

func (s *suite) signal(id, name string) {
	s.Helper()

	if err := s.Runtime.Signal(s.Context(), id, name); err != nil {
		s.Fatal(err)
	}
}

// wantError checks that a call has failed with an error.
func (s *suite) wantError(call string, got, want error) {
	s.Helper()

	if !errors.Is(got, want) {
		s.Errorf("%s: got %v, want %v", call, got, want)
	}
}

// wantRunning checks that a container still runs as the same process.
func (s *suite) wantRunning(id string, pid int) {
	s.Helper()

	if st := s.status(id); st.State != runtime.Running || st.PID != pid {
		s.Errorf("status = %+v, want running as process %d", st, pid)
	}
}

// exit waits for events until a container has ended.
func (s *suite) exit(id string) runtime.Exit {
	s.Helper()

	ctx, cancel := context.WithTimeout(s.Context(), testkit.Timeout)
	defer cancel()

	events, err := s.Runtime.Events(ctx)
	if err != nil {
		s.Fatal(err)
	}

	for {
		if st := s.status(id); st.State == runtime.Exited {
			return st.Exit
		}

		if _, ok := <-events; !ok {
			s.Fatalf("%s has not exited: %+v", id, s.status(id))
		}
	}
}

func (s *suite) log(c runtime.Container) string {
	s.Helper()

	var b strings.Builder
	for l, err := range logfile.Read(s.Context(), c.LogPath, logfile.Query{}) {
		if err != nil {
			s.Fatal(err)
		}

		fmt.Fprintf(&b, "%s: %s\n", l.Stream, l.Text)
	}

	return b.String()
}

func (s *suite) end() {
	s.remove(s.created...)

	for _, pod := range s.pods {
		s.removePod(pod)
	}

	for _, pod := range s.listPods() {
		if slices.Contains(s.pods, pod) {
			s.Errorf("left behind: pod %s", pod)
		}
	}

	if s.Leaks != nil {
		for _, l := range s.Leaks() {
			s.Errorf("left behind: %s", l)
		}
	}
}

// wait returns the step of a toolbox script that pauses for a multiple of Node.Beat.
func (s *suite) wait(beats int) string { return fmt.Sprintf("wait=%v", time.Duration(beats)*s.Beat) }

func (s *suite) life() {
	c := s.container("on-term=3", "print=ready", "forever")
	id := s.create(c)

	st := s.status(id)
	if st.State != runtime.Created || st.Pod != c.Pod || st.Labels["part"] != s.Name() || st.PID != 0 {
		s.Errorf("status = %+v, want created, with its pod and labels and without a process", st)
	}

	before := time.Now().Add(-time.Second)

	st = s.start(id)
	if st.State != runtime.Running || st.PID == 0 || st.StartedAt.Before(before) {
		s.Errorf("status = %+v, want a process that was just started", st)
	}

	if !strings.HasPrefix(st.Image, "sha256:") {
		s.Errorf("image = %q, want a digest", st.Image)
	}

	if again := s.start(id); again.PID != st.PID {
		s.Errorf("a second start changed the process ID from %[2]d to %[1]d", again.PID, st.PID)
	}

	s.printed(c, "ready")
	s.signal(id, "SIGTERM")

	if e := s.exit(id); e.Code != 3 || e.OOM || e.Unknown || e.At.Before(st.StartedAt) {
		s.Errorf("got the exit %+v, want code 3", e)
	}

	if st := s.start(id); st.State != runtime.Exited || st.Exit.Code != 3 || st.PID != 0 {
		s.Errorf("start after the end: got %+v, want exited with code 3", st)
	}

	// The second call checks that Remove is idempotent.
	for range 2 {
		if err := s.Runtime.Remove(s.Context(), id); err != nil {
			s.Error(err)
		}
	}

	if _, err := s.Runtime.Status(s.Context(), id); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("after remove: got %v, want %v", err, runtime.ErrNotFound)
	}

	c.Args = []string{"exit=3"}
	s.start(s.create(c)) // the ID can be used again

	if e := s.exit(id); e.Code != 3 {
		s.Errorf("second life: got the exit %+v, want code 3", e)
	}
}

func (s *suite) createIsIdempotent() {
	c := s.container("forever")
	s.create(c)
	pid := s.start(c.ID).PID
	other := c
	other.Args = []string{"exit=9"}
	other.Labels = nil
	s.create(other)

	if st := s.status(c.ID); st.PID != pid || len(st.Labels) != 1 {
		s.Errorf("status = %+v, want the process and the labels of the first Create", st)
	}
}

func (s *suite) createNeedsItsImage() {
	c := s.container("forever")
	c.Image = "registry.invalid/none:1"
	if err := s.Runtime.Create(s.Context(), c); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("got %v, want %v", err, runtime.ErrNotFound)
	}

	if all, err := s.Runtime.List(s.Context()); err != nil || len(find(all, c.ID)) > 0 {
		s.Errorf("got the list %v (%v), want one without the container", all, err)
	}
}

func find(all []runtime.Status, id string) (found []runtime.Status) {
	for _, st := range all {
		if st.ID == id {
			found = append(found, st)
		}
	}

	return found
}

func (s *suite) cannotStart() {
	for program, reason := range map[string]string{
		"/nope": `exec: "/nope": stat /nope: no such file or directory`,
		"nope":  `exec: "nope": executable file not found in $PATH`,
	} {
		c := s.container("forever")
		c.Command = []string{program}
		s.create(c)

		// A retry must report the same cause.
		for range 2 {
			_, err := s.Runtime.Start(s.Context(), c.ID)
			if !errors.Is(err, runtime.ErrCannotStart) || !strings.HasSuffix(err.Error(), ": "+reason) {
				s.Errorf("got %v, want %v: %s", err, runtime.ErrCannotStart, reason)
			}
		}

		if st := s.status(c.ID); st.State != runtime.Created {
			s.Errorf("after a failed start: got %+v, want created", st)
		}

		if err := s.Runtime.Remove(s.Context(), c.ID); err != nil {
			s.Error(err)
		}

		c.Command = []string{"/toolbox"}
		s.create(c)

		if st := s.start(c.ID); st.State != runtime.Running {
			s.Errorf("the same ID with a corrected command: got %+v, want running", st)
		}
	}
}

func (s *suite) signals() {
	for _, c := range []struct {
		script []string
		signal string
		code   int
	}{
		{[]string{"on-term=0," + s.Beat.String(), "print=ready", "forever"}, "SIGTERM", 0},
		{[]string{"ignore-term", "print=ready", "forever"}, "SIGKILL", 137},
		{[]string{"print=ready", "forever"}, "SIGKILL", 137},
	} {
		spec := s.container(c.script...)
		id := s.create(spec)
		s.start(id)
		s.printed(spec, "ready")

		if err := s.Runtime.Signal(s.Context(), id, c.signal); err != nil {
			s.Fatal(err)
		}

		if e := s.exit(id); e.Code != c.code || e.OOM {
			s.Errorf("%v after %s: got %+v, want code %d", c.script, c.signal, e, c.code)
		}

		if err := s.Runtime.Signal(s.Context(), id, c.signal); err != nil {
			s.Errorf("signal after the end: got %v, want no error", err)
		}
	}

	spec := s.container("ignore-term", "print=ready", "forever")
	id := s.create(spec)
	if err := s.Runtime.Signal(s.Context(), id, "SIGTERM"); err != nil {
		s.Errorf("signal before the start: got %v, want no error", err)
	}

	s.start(id)
	s.printed(spec, "ready")

	if err := s.Runtime.Signal(s.Context(), id, "SIGTERM"); err != nil {
		s.Fatal(err)
	}

	time.Sleep(s.Beat)

	if st := s.status(id); st.State != runtime.Running {
		s.Errorf("after ignoring SIGTERM: got %+v, want running", st)
	}
}

// printed waits until a container has printed a line.
func (s *suite) printed(c runtime.Container, text string) {
	s.Helper()

	ctx, cancel := context.WithTimeout(s.Context(), testkit.Timeout)
	defer cancel()

	for l, err := range logfile.Read(ctx, c.LogPath, logfile.Query{Follow: true}) {
		if err != nil {
			s.Fatal(err)
		}

		if l.Text == text {
			return
		}
	}

	s.Fatalf("%s never printed %q", c.ID, text)
}

func (s *suite) absent() {
	ctx := s.Context()
	if err := s.Runtime.Remove(ctx, "absent"); err != nil {
		s.Error(err)
	}

	_, started := s.Runtime.Start(ctx, "absent")
	_, asked := s.Runtime.Status(ctx, "absent")
	_, ran := s.Runtime.Exec(ctx, "absent", []string{"/toolbox"}, false, runtime.ExecIO{})
	for _, err := range []error{started, asked, ran, s.Runtime.Signal(ctx, "absent", "SIGTERM")} {
		if !errors.Is(err, runtime.ErrNotFound) {
			s.Errorf("got %v, want %v", err, runtime.ErrNotFound)
		}
	}
}

func (s *suite) removeKills() {
	id := s.run("ignore-term", "forever")
	if err := s.Runtime.Remove(s.Context(), id); err != nil {
		s.Fatal(err)
	}

	if all, err := s.Runtime.List(s.Context()); err != nil || len(find(all, id)) > 0 {
		s.Errorf("got the list %v (%v), want one without the container", all, err)
	}
}

func (s *suite) oom() {
	c := s.container(s.wait(1), "oom")
	c.MemoryLimit = 32 << 20
	s.start(s.create(c))

	if e := s.exit(c.ID); e.Code != 137 || !e.OOM {
		s.Errorf("got the exit %+v, want code 137 and OOM", e)
	}
}

func (s *suite) logs() {
	c := s.container("print=to stdout", "warn=to stderr", "print=last words", "exit=1")
	s.start(s.create(c))
	s.exit(c.ID)
	// The log is complete before the exit is reported.
	got := s.log(c)
	for _, want := range []string{"stdout: to stdout\n", "stderr: to stderr\n", "stdout: last words\n"} {
		if !strings.Contains(got, want) {
			s.Errorf("no %q in\n%s", want, got)
		}
	}
}

func (s *suite) events() {
	ctx, cancel := context.WithCancel(s.Context())

	events, err := s.Runtime.Events(ctx)
	if err != nil {
		s.Fatal(err)
	}

	id := s.run(s.wait(1), "exit=0")
	states := map[runtime.State]bool{}
	deadline := time.After(testkit.Timeout)
	for !states[runtime.Exited] {
		select {
		case e := <-events:
			if e.ID == id {
				states[s.status(id).State] = true
			}
		case <-deadline:
			s.Fatalf("events showed the states %v, want exited", states)
		}
	}

	cancel()
	s.waitUntilClosed(events)
}

func (s *suite) waitUntilClosed(events <-chan runtime.Event) {
	s.Helper()

	deadline := time.After(testkit.Timeout)

	for isOpen := true; isOpen; {
		select {
		case _, isOpen = <-events:
		case <-deadline:
			s.Fatal("the channel of events stays open")
		}
	}
}

// imageCheck requires that the runtime reports the HEALTHCHECK of an image as a command that it can run.
func (s *suite) imageCheck() {
	want := runtime.ImageCheck{Command: []string{"/toolbox", "exit=0"}, Retries: 5}

	image, err := s.Runtime.Image(s.Context(), s.Image)
	if err != nil || !reflect.DeepEqual(image.Check, want) {
		s.Fatalf("got the check %+v (%v), want %+v", image.Check, err, want)
	}

	code, err := s.Runtime.Exec(s.Context(), s.run("forever"), image.Check.Command, false, runtime.ExecIO{})
	if err != nil || code != 0 {
		s.Errorf("the check exited with code %d (%v), want 0", code, err)
	}
}

func (s *suite) images() {
	ctx := s.Context()
	i, err := s.Runtime.Image(ctx, s.Image)
	if err != nil || !strings.HasPrefix(i.Digest, "sha256:") || i.Size == 0 || i.StopSignal != "SIGTERM" {
		s.Errorf("got %+v (%v), want an image with digest, size and stop signal", i, err)
	}

	if !i.IsRoot {
		s.Errorf("got %+v, want an image that runs as root, because it names no user", i)
	}

	if byDigest, err := s.Runtime.Image(ctx, i.Reference+"@"+i.Digest); err != nil || byDigest.Digest != i.Digest {
		s.Errorf("by digest: got %+v (%v), want the digest %s", byDigest, err, i.Digest)
	}

	all, err := s.Runtime.Images(ctx)
	if err != nil || !slices.ContainsFunc(all, func(other runtime.Image) bool { return reflect.DeepEqual(other, i) }) {
		s.Errorf("got the images %v (%v), want %v among them", all, err, i)
	}

	if _, err := s.Runtime.Image(ctx, "absent:1"); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("absent: got %v, want %v", err, runtime.ErrNotFound)
	}

	_, err = s.Runtime.Pull(ctx, runtime.Fetch{Reference: "127.0.0.1:1/team/missing:1"})
	s.wantError("pull", err, runtime.ErrUnavailable)

	loaded, err := Load(ctx, s.Runtime, s.Archive(s.T))
	if err != nil {
		s.Fatal(err)
	}

	reference := loaded.Reference
	if i, err := s.Runtime.Image(ctx, reference); err != nil || !reflect.DeepEqual(i, loaded) {
		s.Errorf("loaded: got %+v (%v), want %+v", i, err, loaded)
	}

	_, err = s.Runtime.Resolve(ctx, runtime.Fetch{Reference: "127.0.0.1:1/team/missing:1"})
	if !errors.Is(err, runtime.ErrUnavailable) {
		s.Errorf("resolve: got %v, want %v", err, runtime.ErrUnavailable)
	}

	// The second call checks that RemoveImage is idempotent.
	for range 2 {
		if err := s.Runtime.RemoveImage(ctx, reference); err != nil {
			s.Errorf("remove: %v", err)
		}
	}

	if _, err := s.Runtime.Image(ctx, reference); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("removed: got %v, want %v", err, runtime.ErrNotFound)
	}
}

// Load adds the first image of an archive to a runtime, under its own name and tag.
func Load(ctx context.Context, rt runtime.Images, archive []byte) (runtime.Image, error) {
	found, err := imagearchive.Read(bytes.NewReader(archive), int64(len(archive)), nil)
	if err != nil {
		return runtime.Image{}, err
	}

	spec := found[0].Spec
	transfer := runtime.Transfer{Reference: spec.Repository + ":" + spec.Tags[0], Digest: spec.Digest}

	return rt.Receive(ctx, transfer, bytes.NewReader(archive))
}

// omittedLayers requires that an archive gets a layer of the node only with the sender's permission.
func (s *suite) omittedLayers() {
	ctx := s.Context()
	archive := s.Archive(s.T)

	owner, loadErr := Load(ctx, s.Runtime, archive)
	found, readErr := imagearchive.Read(bytes.NewReader(archive), int64(len(archive)), nil)

	if err := errors.Join(loadErr, readErr); err != nil {
		s.Fatal(err)
	}

	var thin bytes.Buffer
	if err := s.Runtime.Export(ctx, owner.Reference, owner.Layers, &thin); err != nil {
		s.Fatal(err)
	}

	transfer := runtime.Transfer{Reference: "other.test/thin@" + owner.Digest, Digest: owner.Digest}

	_, err := s.Runtime.Receive(ctx, transfer, bytes.NewReader(thin.Bytes()))
	s.wantError("layers of another image", err, runtime.ErrUnavailable)

	_, err = s.Runtime.Image(ctx, transfer.Reference)
	s.wantError("a refused image", err, runtime.ErrNotFound)

	transfer.Omitted = found[0].Spec.Layers
	if _, err := s.Runtime.Receive(ctx, transfer, &thin); err != nil {
		s.Errorf("with permission: %v", err)
	}

	err = errors.Join(s.Runtime.RemoveImage(ctx, transfer.Reference), s.Runtime.RemoveImage(ctx, owner.Reference))
	if err != nil {
		s.Error(err)
	}
}

// stalledTransfer requires that an archive which stalls within a layer does not hold up another one with that layer.
func (s *suite) stalledTransfer() {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()

	archive := s.Archive(s.T)
	stalled, sender := io.Pipe()
	ended := make(chan error, 1)

	found, err := imagearchive.Read(bytes.NewReader(archive), int64(len(archive)), nil)
	if err != nil {
		s.Fatal(err)
	}

	go func() {
		defer stalled.Close()

		transfer := runtime.Transfer{Reference: "other.test/slow:1", Digest: found[0].Spec.Digest}

		_, err := s.Runtime.Receive(ctx, transfer, stalled)
		ended <- err
	}()

	if _, err := sender.Write(archive[:len(archive)/2]); err != nil {
		s.Fatal(<-ended)
	}

	loaded, err := Load(ctx, s.Runtime, archive)

	sender.Close()

	if testkit.Receive(s.T, "the stalled transfer ends", ended) == nil {
		s.Error("half an archive was accepted")
	}

	if err != nil {
		s.Fatalf("beside a stalled transfer: %v", err)
	}

	if err := s.Runtime.RemoveImage(ctx, loaded.Reference); err != nil {
		s.Error(err)
	}
}

// handover requires that a node receives exactly the requested image from the archive of
// another node.
func (s *suite) handover() {
	ctx := s.Context()

	loaded, err := Load(ctx, s.Runtime, s.Archive(s.T))
	if err != nil {
		s.Fatal(err)
	}

	reference := loaded.Reference
	transfer := runtime.Transfer{Reference: reference, Digest: loaded.Digest}

	var tar strings.Builder
	if err := s.Runtime.Export(ctx, reference, nil, &tar); err != nil {
		s.Fatal(err)
	}

	if err := s.Runtime.Export(ctx, "absent:1", nil, &strings.Builder{}); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("export what is absent: got %v, want %v", err, runtime.ErrNotFound)
	}

	if err := s.Runtime.RemoveImage(ctx, reference); err != nil {
		s.Fatal(err)
	}

	other := runtime.Transfer{Reference: reference, Digest: "sha256:" + strings.Repeat("0", 64)}

	i, err := s.Runtime.Receive(ctx, other, strings.NewReader(tar.String()))
	if !errors.Is(err, runtime.ErrUnavailable) {
		s.Errorf("another digest: %+v: got %v, want %v", i, err, runtime.ErrUnavailable)
	}

	half := strings.NewReader(tar.String()[:tar.Len()/2])
	if i, err := s.Runtime.Receive(ctx, transfer, half); err == nil {
		s.Errorf("half an archive: got %+v, want an error", i)
	}

	if i, err := s.Runtime.Image(ctx, reference); !errors.Is(err, runtime.ErrNotFound) {
		s.Errorf("a refused image exists: %+v: got %v, want %v", i, err, runtime.ErrNotFound)
	}

	// The second call checks that a node can receive an image which it has already.
	for range 2 {
		i, err := s.Runtime.Receive(ctx, transfer, strings.NewReader(tar.String()))
		if err != nil || !reflect.DeepEqual(i, loaded) {
			s.Errorf("received %+v, want %+v: %v", i, loaded, err)
		}
	}

	if i, err := s.Runtime.Image(ctx, reference); err != nil || !reflect.DeepEqual(i, loaded) {
		s.Errorf("received: got %+v (%v), want %+v", i, err, loaded)
	}

	c := s.container(s.Name())
	c.Image = reference
	if err := s.Runtime.Create(ctx, c); err != nil {
		s.Errorf("run what was received: %v", err)
	}

	if err := errors.Join(s.Runtime.Remove(ctx, c.ID), s.Runtime.RemoveImage(ctx, reference)); err != nil {
		s.Error(err)
	}
}
