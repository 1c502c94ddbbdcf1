// Package fake simulates containers. A container is a state machine: it prints, listens,
// waits, handles signals, runs out of memory and exits as the script of its image says.
// It follows the caller's clock, which may be virtual (testing/synctest).
//
// Invariants:
//   - It fulfils the whole interface of package runtime and passes runtimetest.
//   - Containers keep running when the agent that uses the runtime stops.
//   - Its only goroutines are timers, and one per subscriber to events.
//
// A script is a list of steps:
//
//	print=TEXT     prints a line to stdout (warn=TEXT: to stderr)
//	env=NAME       prints a variable
//	exit-if=N=V    if variable N is V, prints that and exits with code 1
//	listen         from now on the container answers probes (deaf: no longer)
//	wait=5s        waits
//	on-term=C      SIGTERM or the stop signal ends it with code C (default: 143)
//	on-term=C,2s   the same after two seconds
//	commands=C     from now on, commands that are run in it exit with code C
//	ignore-term    ignores SIGTERM and the stop signal
//	write=PATH     prints an error if it may not write there
//	id, rights     prints its user, or its capabilities and restrictions
//	open=PATH      prints an error if it does not have the device
//	fork=N         prints an error if it may not have N processes
//	use=M,N        from now on it uses M thousandths of a core and N bytes of memory
//	fill=N         writes N bytes to its root file system
//	files=N        creates N files in its root file system
//	oom-child      a child process is killed because memory ran out
//	exit=C         exits with code C
//	oom            exits with code 137, out of memory
//	forever        runs until it is stopped
//
// After the last step, the container exits with code 0.
package fake

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// Image is a simulated image.
type Image struct {
	Script      []string
	ArgsReplace bool     // the args of a container, if any, replace the script
	Programs    []string // commands that exist in the image; empty: all
	Users       []string // names in /etc/passwd; empty: all
	StopSignal  string
	Volumes     []string
	Check       runtime.ImageCheck
	Size        int64
	CopyTime    time.Duration // of CopyFiles
	Password    string        // that the registry requires
	Digest      string        // empty: derived from its name and script

	Layers []string // digests, of an image that came from a real archive
}

// Serve returns an image that starts immediately, answers probes and stops on request.
func Serve() Image {
	return Image{Script: []string{"print=listening", "listen", "on-term=0", "forever"}}
}

// Task returns an image that exits with code 0 after a second.
func Task() Image {
	return Image{Script: []string{"print=done", "wait=1s", "exit=0"}}
}

// Toolbox returns an image whose containers use their args as the script, like the real
// program toolbox in runtimetest.
func Toolbox() Image {
	return Image{
		ArgsReplace: true,
		Programs:    []string{"/toolbox"},
		Users:       []string{"root"},
		StopSignal:  "SIGTERM",
		Check:       runtime.ImageCheck{Command: []string{"/toolbox", "exit=0"}, Retries: 5},
	}
}

// Named returns the image for a reference. The last part of the name selects its
// behaviour:
//
//	exit-3, exit-3-after-5s   exits with code 3 (after five seconds)
//	commands-1-after-5s       serves, but commands in it exit with code 1 (after five seconds)
//	oom, oom-after-5s         is killed because it runs out of memory
//	cannot-start              has no program to start
//	never-ready               runs and answers no probes
//	ready-after-5s            answers probes after five seconds
//	ignores-term              must be killed
//	uses-300                  serves, and uses 300 thousandths of a core and 64 MiB
//	toolbox                   see Toolbox
//	migrate, report           exit with code 0 after a second
//	missing, NAME:missing     is in no registry
//	private                   requires the password "sesame"
//
// Images with other names serve.
func Named(reference string) (Image, bool) {
	name, _, _ := strings.Cut(path.Base(reference), "@")
	name, tag, _ := strings.Cut(name, ":")
	verb, after, _ := strings.Cut(name, "-after-")
	delay := "wait=" + cmp.Or(after, "0s")

	code, isExit := strings.CutPrefix(verb, "exit-")
	commands, isCommands := strings.CutPrefix(verb, "commands-")
	milli, uses := strings.CutPrefix(verb, "uses-")

	switch {
	case name == "missing" || tag == "missing":
		return Image{}, false
	case name == "private":
		image := Serve()
		image.Password = "sesame"

		return image, true
	case name == "toolbox":
		return Toolbox(), true
	case name == "migrate" || name == "report":
		return Task(), true
	case name == "cannot-start":
		return Image{Programs: []string{"/none"}}, true
	case isExit:
		return Image{Script: []string{"print=about to exit with " + code, delay, "exit=" + code}}, true
	case isCommands:
		return Image{Script: []string{"listen", "on-term=0", delay, "commands=" + commands, "forever"}}, true
	case uses:
		return Image{Script: append([]string{"use=" + milli + ",67108864"}, Serve().Script...)}, true
	case verb == "oom":
		return Image{Script: []string{"listen", delay, "oom"}}, true
	case verb == "never-ready":
		return Image{Script: []string{"on-term=0", "forever"}}, true
	case verb == "ready":
		return Image{Script: []string{"on-term=0", delay, "listen", "forever"}}, true
	case verb == "ignores-term":
		return Image{Script: []string{"listen", "ignore-term", "forever"}}, true
	}

	return Serve(), true
}

// Runtime is the simulated runtime. Use New.
type Runtime struct {
	mu            sync.Mutex
	registry      func(reference string) (Image, bool)
	pullDelay     time.Duration
	startDelay    time.Duration
	failure       error            // of every call; see Break
	images        map[string]Image // on the node
	containers    map[string]*container
	pods          map[string]pod // by UID
	info          runtime.Info
	subscriptions map[*subscription]bool
	pid           int
	clock         lease.Clock
}

var _ runtime.Runtime = (*Runtime)(nil)

// New returns a runtime without images. Its registry is Named.
func New() *Runtime {
	return &Runtime{
		registry:      Named,
		images:        map[string]Image{},
		containers:    map[string]*container{},
		pods:          map[string]pod{},
		info:          runtime.Info{Version: "fake 1.0"},
		subscriptions: map[*subscription]bool{},
		pid:           100,
		clock:         lease.Boot,
	}
}

// SetRegistry sets the function that Pull gets images from.
func (r *Runtime) SetRegistry(find func(reference string) (Image, bool)) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.registry = find
}

// SetDelays sets how long Pull and Start take.
func (r *Runtime) SetDelays(pull, start time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.pullDelay = pull
	r.startDelay = start
}

// SetClock sets the clock for run leases.
func (r *Runtime) SetClock(clock lease.Clock) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.clock = clock
}

// AddImage adds an image to the node, as if it had been pulled without credentials.
func (r *Runtime) AddImage(reference string, image Image) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.images[normalize(reference)] = image
}

// Break makes every call fail with err and ends all subscriptions, as if the runtime had
// crashed. Containers keep running. Break(nil) repairs the runtime.
func (r *Runtime) Break(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.failure = err
	if err != nil {
		r.endSubscriptions()
	}
}

// Reboot ends all running containers. Their exit status is lost.
func (r *Runtime) Reboot() {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, c := range r.containers {
		c.end(runtime.Exit{Unknown: true})
	}
}

// Crash ends a running container with an exit code.
func (r *Runtime) Crash(id string, code int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.containers[id]; c != nil {
		c.end(runtime.Exit{Code: code, At: time.Now()})
	}
}

// StepClock imitates that the clock of the machine is set forward by d: the times that containers have recorded then
// lie that much further back.
func (r *Runtime) StepClock(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, c := range r.containers {
		for _, at := range []*time.Time{&c.status.StartedAt, &c.status.Exit.At} {
			if !at.IsZero() {
				*at = at.Add(-d)
			}
		}
	}
}

// SetScript replaces the script of a container that has not started.
func (r *Runtime) SetScript(id string, script []string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.containers[id]; c != nil && c.status.State == runtime.Created {
		c.script = script
	}
}

// SetListening sets whether a running container answers probes.
func (r *Runtime) SetListening(id string, listening bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.containers[id]; c != nil {
		c.listening = listening
	}
}

// SetCommands makes commands in a running container exit with code. With 0 they work
// normally.
func (r *Runtime) SetCommands(id string, code int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.containers[id]; c != nil {
		c.commands = code
	}
}

// IsListening reports whether a container is running and answers probes.
func (r *Runtime) IsListening(id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	c := r.containers[id]

	return c != nil && c.status.State == runtime.Running && c.listening
}

// Probe returns the result of a probe of the container.
func (r *Runtime) Probe(_ context.Context, id string) error {
	if r.IsListening(id) {
		return nil
	}

	return fmt.Errorf("probe %s: connection refused", id)
}

// Container returns the arguments that a container was created with.
func (r *Runtime) Container(id string) (runtime.Container, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	c, ok := r.containers[id]
	if !ok {
		return runtime.Container{}, false
	}

	return c.spec, true
}

// normalize returns the full reference of an image, such as
// docker.io/library/nginx:latest.
func normalize(reference string) string {
	host, rest, found := strings.Cut(reference, "/")

	isHost := strings.ContainsAny(host, ".:") || host == "localhost"
	if !found || !isHost {
		host = "docker.io"
		rest = reference
	}

	if host == "docker.io" && !strings.Contains(rest, "/") {
		rest = "library/" + rest
	}

	if !strings.ContainsAny(path.Base(rest), ":@") {
		rest += ":latest"
	}

	return host + "/" + rest
}

// Digest returns the digest of an image in the registry.
func Digest(reference string, image Image) string { return image.describe(normalize(reference)).Digest }

func (image Image) describe(reference string) runtime.Image {
	sum := sha256.Sum256(fmt.Append(nil, reference, image.Script))

	return runtime.Image{
		Layers:     image.Layers,
		Reference:  reference,
		Digest:     cmp.Or(image.Digest, fmt.Sprintf("sha256:%x", sum)),
		Size:       cmp.Or(image.Size, 1<<20),
		StopSignal: image.StopSignal,
		Volumes:    image.Volumes,
		Check:      image.Check,
		IsRoot:     true,
	}
}

// Images returns the images of the node.
func (r *Runtime) Images(context.Context) ([]runtime.Image, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	var all []runtime.Image
	for _, ref := range slices.Sorted(maps.Keys(r.images)) {
		all = append(all, r.images[ref].describe(ref))
	}

	return all, r.failure
}

// Image returns one image.
func (r *Runtime) Image(_ context.Context, reference string) (runtime.Image, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.failure != nil {
		return runtime.Image{}, r.failure
	}

	ref, image, ok := r.find(reference)
	if !ok {
		return runtime.Image{}, fmt.Errorf("image %s: %w", reference, runtime.ErrNotFound)
	}

	return image.describe(ref), nil
}

// find returns an image by its reference, or by the digest after an @.
func (r *Runtime) find(reference string) (string, Image, bool) {
	ref := normalize(reference)
	if image, ok := r.images[ref]; ok {
		return ref, image, true
	}

	name, digest, byDigest := strings.Cut(ref, "@")
	for have, image := range r.images {
		if byDigest && image.describe(have).Digest == digest && repository(have) == repository(name) {
			return have, image, true
		}
	}

	return "", Image{}, false
}

// repository returns a reference without its tag and digest.
func repository(ref string) string {
	dir, base := path.Split(ref)
	base, _, _ = strings.Cut(base, "@")
	base, _, _ = strings.Cut(base, ":")

	return dir + base
}

// Pull gets an image from the registry.
func (r *Runtime) Pull(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	r.mu.Lock()
	delay := r.pullDelay
	r.mu.Unlock()

	if f.Progress != nil && delay > 0 {
		f.Progress(0, 1<<20)
	}

	if err := sleep(ctx, delay); err != nil {
		return runtime.Image{}, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	ref, image, err := r.findInRegistry(f)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("pull %w", err)
	}

	r.images[ref] = image

	return image.describe(ref), nil
}

// Resolve returns the digest of an image in the registry.
func (r *Runtime) Resolve(_ context.Context, f runtime.Fetch) (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	ref, image, err := r.findInRegistry(f)
	if err != nil {
		return "", fmt.Errorf("resolve %w", err)
	}

	return image.describe(ref).Digest, nil
}

// RegistrySettingsTime returns zero, because the registry has no settings.
func (r *Runtime) RegistrySettingsTime(string) time.Time { return time.Time{} }

// findInRegistry returns an image from the registry, if the credentials are sufficient.
func (r *Runtime) findInRegistry(f runtime.Fetch) (string, Image, error) {
	if r.failure != nil {
		return "", Image{}, r.failure
	}

	name, digest, _ := strings.Cut(f.Reference, "@")
	ref := normalize(name)
	image, ok := r.registry(ref)
	switch {
	case !ok, digest != "" && digest != image.describe(ref).Digest:
		return ref, image, fmt.Errorf("%s: %w: not found", ref, runtime.ErrUnavailable)
	case image.Password != "" && image.Password != f.Credentials.Password:
		return ref, image, fmt.Errorf("%s: %w: it requires other credentials", ref, runtime.ErrRefused)
	}

	return ref, image, nil
}

// RemoveImage deletes an image.
func (r *Runtime) RemoveImage(_ context.Context, reference string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if ref, _, ok := r.find(reference); ok {
		delete(r.images, ref)
	}

	return r.failure
}

// CopyFiles copies nothing, but takes as long as the image's CopyTime. No image has the directory /missing.
func (r *Runtime) CopyFiles(ctx context.Context, order runtime.FileCopy) error {
	r.mu.Lock()
	_, image, ok := r.find(order.Image)
	err := r.failure
	r.mu.Unlock()

	switch {
	case err != nil:
		return err
	case !ok:
		return fmt.Errorf("image %s: %w", order.Image, runtime.ErrNotFound)
	case order.Dir == "/missing":
		return runtime.ErrNoDirectory
	case slices.Contains(image.Programs, order.Dir):
		return &runtime.SettingError{Field: order.Dir, Message: "the image has a file there"}
	}

	for second := range int64(image.CopyTime / time.Second) {
		if err := wait.Sleep(ctx, time.Second); err != nil {
			return err
		}

		order.Progress(runtime.DiskUsage{Bytes: (second + 1) << 20, Files: second + 1})
	}

	return nil
}

// exported is the archive of an image.
type exported struct {
	Image Image
	Sent  []string // layers
}

// Export writes an image as JSON.
func (r *Runtime) Export(_ context.Context, reference string, omit []string, tar io.Writer) error {
	r.mu.Lock()
	ref, image, ok := r.find(reference)
	err := r.failure
	r.mu.Unlock()

	switch {
	case err != nil:
		return err
	case !ok:
		return fmt.Errorf("image %s: %w", reference, runtime.ErrNotFound)
	}

	image.Digest = image.describe(ref).Digest
	sent := slices.DeleteFunc(slices.Clone(image.Layers), func(l string) bool { return slices.Contains(omit, l) })

	return json.NewEncoder(tar).Encode(exported{Image: image, Sent: sent})
}

// Receive adds an image from the output of Export, or from a real archive. A real archive has no script, so Named
// selects one.
func (r *Runtime) Receive(_ context.Context, t runtime.Transfer, tar io.Reader) (runtime.Image, error) {
	b, err := io.ReadAll(tar)
	if err != nil {
		return runtime.Image{}, err
	}

	var image Image

	if found, err := imagearchive.Read(bytes.NewReader(b), int64(len(b)), t.Omitted); err == nil {
		// Named rejects the images that are in no registry, but an archive can still bring them.
		var isNamed bool
		if image, isNamed = Named(t.Reference); !isNamed {
			image = Serve()
		}

		image.Digest = found[0].Spec.Digest
		image.Size = found[0].Spec.Size
		image.Layers = found[0].Spec.Layers
	} else {
		// It is no real archive, so it should be the JSON of Export.
		var archive exported

		_ = json.Unmarshal(b, &archive) // otherwise it has no digest

		// An archive that lacks a layer leaves image empty, so that the check of the digest below fails.
		isMissing := func(l string) bool { return !slices.Contains(archive.Sent, l) && !slices.Contains(t.Omitted, l) }
		if !slices.ContainsFunc(archive.Image.Layers, isMissing) {
			image = archive.Image
		}
	}

	if image.Digest != t.Digest {
		return runtime.Image{}, fmt.Errorf("image %s: %w: the archive has no image with digest %s",
			t.Reference, runtime.ErrUnavailable, t.Digest)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if r.failure != nil {
		return runtime.Image{}, r.failure
	}

	r.images[normalize(t.Reference)] = image

	return image.describe(normalize(t.Reference)), nil
}

// Close ends the subscriptions. Containers keep running, and another agent can use the
// runtime.
func (r *Runtime) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.endSubscriptions()

	return nil
}

// sleep is wait.Sleep, but returns at once without a delay: most simulated calls have none.
func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}

	return wait.Sleep(ctx, d)
}

func atoi(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		panic("fake: script: " + s + " is not a number")
	}

	return n
}
