package pod

import (
	"maps"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// View is the state of a pod on the node, for logs, exec and metrics.
type View struct {
	Ref        api.Ref
	UID        string
	App        string // empty for the pod of a job
	Job        string
	Revision   string
	CreatedAt  time.Time
	IP         string
	Phase      api.Phase
	Containers map[string]Run
	Images     []string // references of the images it needs

	pod     *api.Pod        // a copy, to find its secrets
	present []runtime.Image // those of Images that it has got

	sandbox *runtime.Sandbox // nil until the worker has created or adopted it
}

// Run is the current run of a container.
type Run struct {
	ID        string
	Image     string
	Attempt   int // number of the run, from 0; each restart is a new run
	Running   bool
	Borrowing bool // the pod shares the reserved memory of a pod that it replaces, and has none of its own
	Held      bool // the container idles until an exec starts its program, see runtime.Container
	Completed bool // an init container that has succeeded
	// OOMKills counts its processes that the kernel killed for memory, over all runs.
	OOMKills int

	PID         int        // of its first process, while it runs
	Memory      api.Memory // reserved
	MemoryLimit api.Memory
}

// Resources returns a container with the memory settings of the run.
func (r Run) Resources() api.Container {
	return api.Container{Memory: r.Memory, Limits: &api.Limits{Memory: r.MemoryLimit}}
}

type views struct {
	mu      sync.Mutex
	pods    map[string]View // by UID
	changed chan struct{}   // closed and replaced with every change
}

func (v *views) set(uid string, view View) {
	v.mu.Lock()
	defer v.mu.Unlock()

	// An unchanged view must not wake those who wait for a change. Only these five fields follow the state of the pod;
	// the others describe what was declared.
	old, ok := v.pods[uid]
	hasSameParts := maps.Equal(old.Containers, view.Containers) && len(old.present) == len(view.present) &&
		(old.sandbox == nil) == (view.sandbox == nil)

	if ok && old.Phase == view.Phase && old.IP == view.IP && hasSameParts {
		return
	}

	v.pods[uid] = view
	v.notify()
}

func (v *views) remove(uid string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	delete(v.pods, uid)
	v.notify()
}

func (v *views) notify() {
	close(v.changed)
	v.changed = make(chan struct{})
}

// View returns the state of a pod, and a channel that is closed when the state of any pod
// changes.
func (m *Manager) View(uid string) (v View, ok bool, changed <-chan struct{}) {
	m.views.mu.Lock()
	defer m.views.mu.Unlock()

	v, ok = m.views.pods[uid]

	return v, ok, m.views.changed
}

// Views returns the state of all pods of the node, by UID.
func (m *Manager) Views() map[string]View {
	m.views.mu.Lock()
	defer m.views.mu.Unlock()

	return maps.Clone(m.views.pods)
}

// ImagesInUse returns the references of the images that pods of the node need.
func (m *Manager) ImagesInUse() []string {
	m.views.mu.Lock()
	defer m.views.mu.Unlock()

	var all []string
	for _, s := range m.debugging.listWithImage() {
		all = append(all, s.image.Reference)
	}

	for _, v := range m.views.pods {
		if !v.Phase.HasEnded() {
			all = append(all, v.Images...)
		}
	}

	return all
}

// ImagesByTeam returns the images that pods of the node have got, by runtime.Fetch.Team.
func (m *Manager) ImagesByTeam() map[string][]runtime.Image {
	m.views.mu.Lock()
	defer m.views.mu.Unlock()

	all := map[string][]runtime.Image{}

	for _, s := range m.debugging.listWithImage() {
		all[s.team] = append(all[s.team], s.image)
	}

	for _, v := range m.views.pods {
		if len(v.present) > 0 && !v.Phase.HasEnded() {
			team := findTeam(v.pod)
			all[team] = append(all[team], v.present...)
		}
	}

	return all
}

// CanHandOver reports whether the pod has not ended, and can be replaced before it stops.
func (v View) CanHandOver() bool { return !v.Phase.HasEnded() && v.pod.Spec.CanHandOver() }
